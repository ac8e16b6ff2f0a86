/**
 * A client without the SDK, as codeQ's clients are written: generated protobuf code and batches, without
 * run ids or lease tokens.
 */
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { distFolder } from "../paths.ts";
import type { System } from "./everyday-systems.ts";
import { createPayload, numberOf, payloadBytesMin, setNumber } from "./payload.ts";
import type { Target } from "./protocol.ts";

interface Ack {
  readonly seq?: number;
  readonly ok?: boolean;
}

interface ServerEvent {
  readonly error?: object;
  readonly createAckBatch?: { readonly acks: readonly Ack[] };
  readonly resultAckBatch?: { readonly acks: readonly Ack[] };
  readonly task?: { readonly task: Delivery };
  readonly taskBatch?: { readonly tasks: readonly Delivery[] };
}

interface Delivery {
  readonly id: string;
  readonly payload: Buffer;
}

/** Requests for tasks that a worker keeps open. */
const readys = 4;

/** Opens a stream and sends its Hello. An error or a rejected item ends the process. */
function open(target: Target, name: "producer" | "worker", receive: (event: ServerEvent) => void) {
  const file = fileURLToPath(new URL(`../proto/${name}pb.proto`, distFolder));
  const service = name === "worker" ? "workerpb.WorkerStream" : "producerpb.ProducerStream";
  const definition = loadSync(file, { longs: Number })[service] as grpc.ServiceDefinition;
  const { path, requestSerialize, responseDeserialize } = definition["Stream"] as Method;
  const client = new grpc.Client(target.grpc, grpc.credentials.createInsecure());
  const stream = client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
  stream.on("data", (event: ServerEvent) => {
    const acks = (event.createAckBatch ?? event.resultAckBatch)?.acks;
    const failure = event.error ?? acks?.find(({ ok }) => !ok);
    if (failure) throw new Error(JSON.stringify(failure));
    receive(event);
  });
  stream.write({ hello: { token: target.token } });
  return stream;
}

type Method = grpc.MethodDefinition<object, ServerEvent>;

/** @param batch - tasks per message */
export function protobufClient(
  target: Target,
  command: string,
  batch: number,
): Pick<System, "add" | "work"> {
  const acknowledge = new Map<number, (value: null) => void>();
  const producer = open(target, "producer", ({ createAckBatch }) => {
    for (const { seq = 0 } of createAckBatch?.acks ?? []) {
      acknowledge.get(seq)?.(null);
      acknowledge.delete(seq);
    }
  });
  const tasks: object[] = [];
  const flush = () => {
    while (tasks.length > 0) producer.write({ createBatch: { tasks: tasks.splice(0, batch) } });
  };
  return {
    add(seq) {
      const payload = createPayload(payloadBytesMin);
      setNumber(payload, seq);
      if (tasks.push({ seq, command, payload }) === 1) setImmediate(flush);
      return new Promise((resolve) => acknowledge.set(seq, resolve));
    },
    async work(_concurrency, handler) {
      let unacknowledged = 0;
      const ready = { ready: { commands: [command], count: batch } };
      const worker = open(target, "worker", ({ task, taskBatch, resultAckBatch }) => {
        unacknowledged -= resultAckBatch?.acks.length ?? 0;
        const delivered = taskBatch?.tasks ?? (task ? [task.task] : []);
        if (delivered.length === 0) return;
        const resultJson = Buffer.from("{}");
        const results = delivered.map(({ id }) => ({
          taskId: id,
          status: "COMPLETED",
          resultJson,
        }));
        for (const { payload } of delivered) handler(numberOf(payload, 0));
        unacknowledged += results.length;
        worker.write({ resultBatch: { results } });
        worker.write(ready);
      });
      for (let i = 0; i < readys; i++) worker.write(ready);
      return async () => {
        while (unacknowledged > 0) await new Promise((resolve) => worker.once("data", resolve));
      };
    },
  };
}
