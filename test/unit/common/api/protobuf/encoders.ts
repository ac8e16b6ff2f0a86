/** Encoders for events that the SDK never sends in this form but other clients do. */

import {
  type CreateInput,
  encodeTaskFields,
} from "../../../../../src/common/api/protobuf/client-create-frame.ts";
import { createArms } from "../../../../../src/common/api/protobuf/create-coder.ts";
import {
  encodeResultBatch,
  type ResultInput,
  settleArms,
} from "../../../../../src/common/api/protobuf/settle-coder.ts";
import {
  closeItem,
  findArm,
  finishFrame,
  frameWriter,
  openItem,
  putBytesField,
  putNumberField,
  varintBytes,
  WireReader,
} from "../../../../../src/common/api/protobuf/wire.ts";
import type { ByteWriter } from "../../../../../src/common/base/bytes.ts";

const noBytes = new Uint8Array(0);

/**
 * Encodes a `create` event.
 * @param runId - the task's id (16 bytes), or null
 */
export function encodeCreate(task: CreateInput, runId: Uint8Array | null): Buffer {
  const writer = frameWriter(task.payload.length + 128);
  putTask(writer, task);
  putBytesField(writer, 20, runId ?? noBytes);
  return finishFrame(writer, createArms.create);
}

/**
 * Encodes a `create_batch` event.
 * @param runId - the first task's id (16 bytes), or null
 */
export function encodeCreateBatch(tasks: readonly CreateInput[], runId: Uint8Array | null): Buffer {
  let expected = 64;
  for (const task of tasks) expected += task.payload.length + task.queue.length + 32;
  const writer = frameWriter(expected);
  for (const task of tasks) {
    const lengthBytes = varintBytes(task.payload.length + task.queue.length + 16);
    const from = openItem(writer, lengthBytes);
    putTask(writer, task);
    closeItem(writer, from, lengthBytes);
  }
  putBytesField(writer, 20, runId ?? noBytes);
  return finishFrame(writer, createArms.createBatch);
}

function putTask(writer: ByteWriter, task: CreateInput): void {
  putNumberField(writer, 1, task.seq);
  putBytesField(writer, 3, task.payload);
  writer.bytes(encodeTaskFields(task));
}

/** Encodes a `result` event. */
export function encodeResult(input: ResultInput): Buffer {
  const batch = encodeResultBatch([input]);
  const { from, to } = findArm(batch, () => true);
  const reader = new WireReader(batch, from, to);
  reader.tag();
  const writer = frameWriter(batch.length);
  writer.bytes(reader.bytes());
  return finishFrame(writer, settleArms.result);
}
