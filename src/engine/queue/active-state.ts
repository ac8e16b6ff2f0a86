/**
 * State of a module that takes part in entries, from its first use on (`State.activate`). The core
 * reads its fields, which must not be getters, and calls it only when they ask for that. The commands
 * of other queues thus run none of the module's code.
 */
export interface ActiveState {
  /** The queue time from which `beginEntry` has work, or an earlier one; Infinity = never. */
  readonly dueMs: number;
  /** Whether `endCommand` has work. */
  readonly isChanged?: boolean;
  /** The number of rows that `beforeCheckpoint` would write. */
  readonly unsavedRows?: number;
  /** Called at the start of a log entry, after queue time has advanced, if it is due or changed. */
  beginEntry(): void;
  /** Called after a command or follow-up, if it is changed. */
  endCommand?(): void;
  /** Writes changed rows to the overlay. */
  beforeCheckpoint?(): void;
}
