/** State of a module that takes part in every entry, from its first use on (`State.activate`). */
export interface ActiveState {
  /** The number of rows that `beforeCheckpoint` would write. */
  readonly unsavedRows?: number;
  /** Called at the start of each log entry, after queue time has advanced. */
  beginEntry(): void;
  /** Called after each command and each follow-up. */
  endCommand?(): void;
  /** Writes changed rows to the overlay. */
  beforeCheckpoint?(): void;
}
