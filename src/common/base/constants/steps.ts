/** Constants of durable steps and signals (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const stepConstants = {
  /** Steps per task. Every change copies the task's directory, so its size must stay moderate. */
  stepsPerTask: 1_000,
  /** Further steps for a cleanup, which must be possible whatever the handler has stored. */
  cleanupSteps: 100,
  /** Names with unread signals per task. Each has an entry in the directory. */
  signalNames: 1_000,
  /** Further names, for the signals that the task is waiting for. */
  awaitedSignalNames: 100,
  /** Unread signals of one name, and the bytes of their payloads. */
  signalsPerName: 100_000,
  signalBytesPerName: 16 * MiB,
  /** The bytes of all unread signals of a task. */
  signalBytesPerTask: 64 * MiB,
  /** The number of consumed signals whose ids a task remembers. */
  signalIdsKept: 1_000,
  /** The unread signals of one name that a task's list of steps includes. */
  signalsListed: 20,
  /** UTF-8 bytes of a step's or signal's name, and of a signal's id. */
  stepNameBytes: 255,
  /** Total bytes of a task's step results and errors. */
  stepValuesBytes: 16 * MiB,
  /** The JSON from which a worker restores a step's error. */
  stepErrorDataBytes: 32 * KiB,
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
  /** After how many ms a tentative suspension ends, unless its worker has made it final. */
  stepTentativeMs: 60_000,
  /** The shortest time for which a task collects the outcomes of its children, in ms. */
  stepCoalesceMs: 250,
  /** The steps that can wait for one unique task. Each has an entry in that task's directory. */
  stepParents: 1_000,
  /** The fairness keys, unique keys and batches of its nearest ancestors that a child knows. */
  stepAncestorKeys: 32,
  /** The items that one command takes to another shard, and the bytes after which it takes no more. */
  stepDeliveryItems: 256,
  stepDeliveryBytes: 1 * MiB,
  /** The pause after a delivery to another shard, or a read of a batch, has failed. */
  stepDeliveryRetryMs: 250,
  /** How long an `invoke` waits for another shard to create the child, before it must be repeated. */
  stepCreationWaitMs: 2_000,
  /** How often a node reads what no event reports: a batch for which steps wait, or their ancestors. */
  stepBatchPollMs: 2_000,
  /** The interval to which the reads of those ancestors slow down, because a wait can last for months. */
  stepDeadlockPollMsMax: 60_000,
} as const;
