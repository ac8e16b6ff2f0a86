/** Decodes events for the SDK's streams: hot events as columnar frames, the others as objects. */
import { ackArms } from "./ack-coder.ts";
import { CreateAckFrame, ResultAckFrame } from "./client-ack-frame.ts";
import { TaskFrame } from "./client-task-frame.ts";
import type { ProducerServerEvent, WorkerServerEvent } from "./received-ack-coder.ts";
import { producerService, workerService } from "./services.ts";
import { taskArms } from "./task-coder.ts";
import { findArm } from "./wire.ts";

export type ProducerEvent = CreateAckFrame | ProducerServerEvent;
export type WorkerEvent = TaskFrame | ResultAckFrame | WorkerServerEvent;

/** Decodes an event of the producer stream. @throws DecodeError */
export function readProducerEvent(bytes: Buffer): ProducerEvent {
  const arm = findArm(bytes, isHotProducerArm);
  return arm.field === 0
    ? producerService.Stream.responseDeserialize(bytes)
    : new CreateAckFrame(bytes, arm);
}

function isHotProducerArm(field: number): boolean {
  return field === ackArms.createBatch;
}

/** Decodes an event of the worker stream. @throws DecodeError */
export function readWorkerEvent(bytes: Buffer): WorkerEvent {
  const arm = findArm(bytes, isHotWorkerArm);
  if (arm.field === 0) return workerService.Stream.responseDeserialize(bytes);
  return arm.field === ackArms.resultBatch
    ? new ResultAckFrame(bytes, arm)
    : new TaskFrame(bytes, arm);
}

function isHotWorkerArm(field: number): boolean {
  return field === ackArms.resultBatch || field === taskArms.task || field === taskArms.taskBatch;
}
