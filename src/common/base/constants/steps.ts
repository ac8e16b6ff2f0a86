/** Constants of durable steps and signals (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const stepConstants = {
  /** Steps per task. Every change copies the task's directory, so its size must stay moderate. */
  stepsPerTask: 1_000,
  /** Signals per task, consumed or not. They share the directory. */
  signalsPerTask: 1_000,
  /** UTF-8 bytes of a step's or signal's name, and of a signal's id. */
  stepNameBytes: 128,
  /** Total bytes of a task's step results, errors and signal payloads. */
  stepValuesBytes: 16 * MiB,
  /** The largest value that is stored in the directory, and so returned with it. */
  stepInlineBytes: 4 * KiB,
  /** The size of a directory from which further values get rows of their own. */
  stepInlineRowBytes: 32 * KiB,
  /** The work after which a command leaves the rest to the next, in bytes copied: about 5 ms. */
  stepWorkBytes: 2 * MiB,
  /** The values in one command, unless it has a single item. It must fit in a peer frame. */
  stepCommandBytes: 4 * MiB,
  /** How often the items of one request and shard are halved to find those that can be admitted. */
  stepAdmissionSplits: 32,
} as const;
