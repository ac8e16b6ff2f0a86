/**
 * The two gRPC services of proto/*.proto. Messages are passed in already encoded and are decoded by
 * the coders in this folder, so no .proto file is loaded or compiled at startup.
 */

import { DecodeError } from "../../base/bytes.ts";
import { ackArms } from "./ack-coder.ts";
import {
  controlArms,
  producerHello,
  serverControlEvents,
  workerHello,
} from "./control-messages.ts";
import { CreateFrame, createArms } from "./create-coder.ts";
import type { MalformedEvent, ProducerClientEvent, WorkerClientEvent } from "./events.ts";
import { decodeReady, readyArm } from "./ready-coder.ts";
import type { ProducerServerEvent, WorkerServerEvent } from "./received-ack-coder.ts";
import { decodeCreateAcks, decodeSettleAcks } from "./received-ack-coder.ts";
import { decodeStartCount, SettleFrame, settleArms } from "./settle-coder.ts";
import { decodeTasks, taskArms } from "./task-coder.ts";
import { findArm } from "./wire.ts";

/**
 * A service with one bidirectional method, used by grpc-js on both sides. It is a type alias
 * because grpc-js requires an index signature.
 */
export type StreamService<ClientEvent, ServerEvent> = {
  readonly Stream: {
    readonly path: string;
    readonly requestStream: true;
    readonly responseStream: true;
    /** Passes through an event that is already encoded. */
    readonly requestSerialize: (event: Buffer) => Buffer;
    /** Never throws; returns a MalformedEvent instead. */
    readonly requestDeserialize: (bytes: Buffer) => ClientEvent;
    readonly responseSerialize: (event: Buffer) => Buffer;
    /** @throws DecodeError, on which grpc-js fails the call with INTERNAL */
    readonly responseDeserialize: (bytes: Buffer) => ServerEvent;
  };
};

export const producerService = service(
  "/producerpb.ProducerStream/Stream",
  readProducerClientEvent,
  readProducerServerEvent,
);

export const workerService = service(
  "/workerpb.WorkerStream/Stream",
  readWorkerClientEvent,
  readWorkerServerEvent,
);

function service<ClientEvent, ServerEvent>(
  path: string,
  readRequest: (bytes: Buffer) => ClientEvent,
  responseDeserialize: (bytes: Buffer) => ServerEvent,
): StreamService<ClientEvent | MalformedEvent, ServerEvent> {
  // A decoding error becomes an event, so that the edge can close the stream with the reason.
  const requestDeserialize = (bytes: Buffer): ClientEvent | MalformedEvent => {
    try {
      return readRequest(bytes);
    } catch (error) {
      if (error instanceof DecodeError) return { kind: "malformed", error };
      throw error;
    }
  };
  const same = (event: Buffer): Buffer => event;
  const requests = { requestStream: true, requestSerialize: same, requestDeserialize } as const;
  const responses = { responseStream: true, responseSerialize: same, responseDeserialize } as const;
  return { Stream: { path, ...requests, ...responses } };
}

function readProducerClientEvent(bytes: Buffer): ProducerClientEvent {
  const arm = findArm(bytes, isProducerClientArm);
  if (arm.field === 0) return { kind: "unset" };
  if (arm.field === controlArms.hello) return producerHello.decode(bytes, arm);
  return new CreateFrame(bytes, arm);
}

function isProducerClientArm(field: number): boolean {
  return (
    field === controlArms.hello || field === createArms.create || field === createArms.createBatch
  );
}

function readWorkerClientEvent(bytes: Buffer): WorkerClientEvent {
  const arm = findArm(bytes, isWorkerClientArm);
  switch (arm.field) {
    case 0:
      return { kind: "unset" };
    case controlArms.hello:
      return workerHello.decode(bytes, arm);
    case readyArm:
      return decodeReady(bytes, arm);
    case settleArms.stop:
      return { kind: "stop" };
    case settleArms.receipt:
      return { kind: "receipt" };
    case settleArms.start:
      return { kind: "start", count: decodeStartCount(bytes, arm) };
    default:
      return new SettleFrame(bytes, arm);
  }
}

function isWorkerClientArm(field: number): boolean {
  return (
    (field >= controlArms.hello && field <= settleArms.resultBatch) ||
    (field >= settleArms.stop && field <= settleArms.release)
  );
}

function readProducerServerEvent(bytes: Buffer): ProducerServerEvent {
  const arm = findArm(bytes, isProducerServerArm);
  if (arm.field === 0) return { kind: "unset" };
  const control = serverControlEvents.producer.find((event) => event.arm === arm.field);
  return control?.decode(bytes, arm) ?? decodeCreateAcks(bytes, arm);
}

function isProducerServerArm(field: number): boolean {
  return (
    (field >= controlArms.hello && field <= ackArms.createBatch) || field === controlArms.cluster
  );
}

function readWorkerServerEvent(bytes: Buffer): WorkerServerEvent {
  const arm = findArm(bytes, isWorkerServerArm);
  if (arm.field === 0) return { kind: "unset" };
  if (arm.field === taskArms.task || arm.field === taskArms.taskBatch) {
    const kind = arm.field === taskArms.task ? "task" : "task_batch";
    return { kind, tasks: decodeTasks(bytes, arm.from, arm.to) };
  }
  const control = serverControlEvents.worker.find((event) => event.arm === arm.field);
  return control?.decode(bytes, arm) ?? decodeSettleAcks(bytes, arm);
}

function isWorkerServerArm(field: number): boolean {
  if (field >= controlArms.hello && field <= ackArms.resultBatch) return true;
  return field >= controlArms.cluster && field <= controlArms.recall;
}
