/**
 * The response to a binary request with transactions: the JSON response without the claimed tasks, sized,
 * and then their grant, if there are any. A grant has what a worker needs, and no task's last error.
 *
 *   tenant, queue and worker id, sized
 *   for each task: id 16, priority u8, the numbers of `GrantedTask` as varints, and metadata and payload, sized
 */

import type { ByteReader, ByteWriter } from "../../base/bytes.ts";
import { field } from "../../base/codec.ts";
import { taskIdBytes } from "../../base/task/id.ts";

/** The times are wall times in ms. */
export interface GrantedTask {
  readonly id: Buffer;
  readonly priority: number;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly rank: number;
  readonly expiredLeases: number;
  readonly createdAtMs: number;
  readonly startedAtMs: number;
  readonly leaseUntilMs: number;
  /** See common/base/task/metadata.ts. */
  readonly metadata: Buffer | null;
  readonly payload: Buffer;
}

export interface GrantHead {
  readonly tenant: string;
  readonly queue: string;
  readonly workerId: string;
}

export function writeGrantHead(out: ByteWriter, { tenant, queue, workerId }: GrantHead): void {
  out.latin1(tenant);
  out.latin1(queue);
  out.utf8(workerId);
}

/** @throws DecodeError */
export function readGrantHead(input: ByteReader): GrantHead {
  return { tenant: input.latin1(), queue: input.latin1(), workerId: input.utf8() };
}

export function writeGrantedTask(out: ByteWriter, task: GrantedTask): void {
  out.bytes(task.id);
  out.u8(task.priority);
  out.varint(task.attempts);
  out.varint(task.maxAttempts);
  out.varint(task.rank);
  out.varint(task.expiredLeases);
  out.varint(task.createdAtMs);
  out.varint(task.startedAtMs);
  out.varint(task.leaseUntilMs);
  field.sizedOrNull.write(out, task.metadata);
  out.sized(task.payload);
}

/** @throws DecodeError */
export function readGrantedTask(input: ByteReader): GrantedTask {
  return {
    id: input.bytes(taskIdBytes),
    priority: input.u8(),
    attempts: input.varint(),
    maxAttempts: input.varint(),
    rank: input.varint(),
    expiredLeases: input.varint(),
    createdAtMs: input.varint(),
    startedAtMs: input.varint(),
    leaseUntilMs: input.varint(),
    metadata: field.sizedOrNull.read(input),
    payload: input.sized(),
  };
}
