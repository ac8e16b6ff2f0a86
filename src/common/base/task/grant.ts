/** The result of a claim, as passed from the shard to the response encoders. */

/**
 * The tasks of one claim that belong to one block, and so share tenant, queue and priority.
 * Columns have `count` elements. No buffer is reused, so a grant stays valid
 * indefinitely.
 */
export interface Grant {
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  readonly workerId: string;
  readonly leaseToken: number;
  readonly leaseUntilMs: number;
  readonly updatedAtMs: number;
  readonly count: number;
  /** Whether its one task must run alone (engine/queue/suspects.ts). It is then the claim's only grant. */
  readonly isSuspect?: boolean;
  /** 16 bytes per task. */
  readonly ids: Buffer;
  readonly createdAtMs: ArrayLike<number>;
  readonly attempts: ArrayLike<number>;
  readonly maxAttempts: ArrayLike<number>;
  /** The payload of task i is payloads[payloadFrom[i]..payloadTo[i]). */
  readonly payloads: Buffer;
  readonly payloadFrom: ArrayLike<number>;
  readonly payloadTo: ArrayLike<number>;
  /** Each task's encoded metadata, or null if no task in the grant has any. */
  readonly metadata: readonly (Buffer | null)[] | null;
}

/** Returns the size of a task's payload and metadata, whose attributes can be as large. */
export function contentBytesOf({
  payload,
  metadata,
}: {
  readonly payload: Buffer;
  readonly metadata: Buffer | null;
}): number {
  return payload.length + (metadata?.length ?? 0);
}

/** Returns the total size of the granted payloads and their metadata. */
export function payloadBytesOf(grants: readonly Grant[]): number {
  let bytes = 0;
  for (const { count, payloadFrom, payloadTo, metadata } of grants) {
    for (let i = 0; i < count; i++) bytes += (payloadTo[i] ?? 0) - (payloadFrom[i] ?? 0);
    if (metadata) for (const own of metadata) bytes += own?.length ?? 0;
  }
  return bytes;
}
