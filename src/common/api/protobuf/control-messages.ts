/**
 * The infrequent messages of both streams: hello, hello_ack, error, cluster, cancel and paused. They
 * are encoded from the field tables below, so a client needs neither the .proto files nor a protobuf
 * library. Tests compare the encoding with that of proto/*.proto.
 */
import { ByteWriter } from "../../base/bytes.ts";
import type { LeaderHint } from "../../base/errors.ts";
import type * as Events from "./events.ts";
import * as wire from "./wire.ts";

export type StreamName = "producer" | "worker";

/** Field numbers of the oneof arms. Hello and HelloAck are the first arm in each direction. */
export const controlArms = {
  hello: 1,
  error: { producer: 3, worker: 7 },
  cluster: 20,
  cancel: 21,
  paused: 22,
  startAck: 23,
  recall: 24,
} as const;

/**
 * A field's number, type and label. An `optional` field is absent from the decoded object if it has
 * the default value. Repeated integers are packed.
 */
type Field = readonly [
  number: number,
  type: keyof typeof defaults | Fields,
  label?: "repeated" | "optional",
];
type Fields = { readonly [name: string]: Field };

/** The field table of a message. The compiler checks that it covers every property of `T`. */
type Message<T> = { readonly [Name in Exclude<keyof T, "kind">]-?: Field };

const unknownField = ["", [0, undefined, undefined]] as const;
const defaults = { string: "", uint: 0, bool: false };

const notLeader: Message<LeaderHint> = {
  shard: [1, "uint"],
  leaderId: [2, "string"],
  leaderGrpc: [3, "string"],
  leaderHttp: [4, "string"],
  term: [5, "uint"],
};

const node: Message<Events.WireNode> = {
  id: [1, "string"],
  grpcAddr: [2, "string"],
  httpAddr: [3, "string"],
  shardsLed: [4, "uint", "repeated"],
};

const clusterInfo: Message<Events.WireCluster> = {
  nodeId: [20, "string"],
  shards: [21, "uint"],
  nodes: [22, node, "repeated"],
  clusterId: [23, "string", "optional"],
  maxPayloadBytes: [24, "uint", "optional"],
};

export const producerHello = event<Events.ProducerHello>("hello", controlArms.hello, {
  token: [1, "string"],
  followLeader: [20, "bool"],
});

export const workerHello = event<Events.WorkerHello>("hello", controlArms.hello, {
  token: [1, "string"],
  workerId: [2, "string"],
  followLeader: [20, "bool"],
  releaseOnClose: [21, "bool"],
  confirmsLastAttempt: [22, "bool", "optional"],
  sendsReceipts: [23, "bool", "optional"],
});

const producerHelloAck = event<Events.ProducerHelloAck>("hello_ack", controlArms.hello, {
  tenant: [1, "string"],
  subject: [2, "string"],
  ...clusterInfo,
});

const workerHelloAck = event<Events.WorkerHelloAck>("hello_ack", controlArms.hello, {
  workerId: [1, "string"],
  tenant: [2, "string"],
  ...clusterInfo,
});

const producerError = event<Events.ServerErrorEvent>("error", controlArms.error.producer, {
  code: [1, "string"],
  message: [2, "string"],
  leader: [20, notLeader],
});

const workerError = event<Events.ServerErrorEvent>("error", controlArms.error.worker, {
  message: [1, "string"],
  code: [2, "string"],
  leader: [20, notLeader],
});

const cluster = event<Events.ClusterEvent>("cluster", controlArms.cluster, {
  nodes: [1, node, "repeated"],
});

const cancel = event<Events.CancelEvent>("cancel", controlArms.cancel, {
  taskId: [1, "string"],
  leaseToken: [2, "uint"],
  keepsLease: [3, "bool"],
});

const paused = event<Events.PausedEvent>("paused", controlArms.paused, {
  queues: [1, "string", "repeated"],
});

const recall = event<Events.RecallEvent>("recall", controlArms.recall, {
  queues: [1, "string", "repeated"],
});

const startAck = event<Events.StartEvent>("start", controlArms.startAck, { count: [1, "uint"] });

/** The control events that a server sends on each stream. */
export const serverControlEvents = {
  producer: [producerHelloAck, producerError, cluster],
  worker: [workerHelloAck, workerError, cluster, cancel, paused, startAck, recall],
};

export const encodeProducerHello = producerHello.encode;
export const encodeWorkerHello = workerHello.encode;
export const encodeProducerHelloAck = producerHelloAck.encode;
export const encodeWorkerHelloAck = workerHelloAck.encode;
export const encodeCluster = (nodes: readonly Events.WireNode[]) => cluster.encode({ nodes });
export const encodeCancel = (taskId: string, leaseToken: number, keepsLease = false) =>
  cancel.encode({ taskId, leaseToken, keepsLease });
export const encodePaused = (queues: readonly string[]) => paused.encode({ queues });
export const encodeRecall = (queues: readonly string[]) => recall.encode({ queues });
export const encodeStartAck = (count: number) => startAck.encode({ count });

export function encodeServerError(
  stream: StreamName,
  error: Omit<Events.ServerErrorEvent, "kind">,
) {
  return (stream === "producer" ? producerError : workerError).encode(error);
}

/** Writes a NotLeader message, which acks and errors carry, as the field `number`. */
export function putNotLeader(writer: ByteWriter, number: number, leader: LeaderHint): void {
  writer.bytes(encodeMessage(number, notLeader, leader));
}

/** Reads a length-prefixed NotLeader message. @throws DecodeError */
export function readNotLeader(reader: wire.WireReader): LeaderHint {
  return readValue(reader, notLeader) as LeaderHint;
}

function event<T extends { readonly kind: string }>(
  kind: T["kind"],
  arm: number,
  fields: Message<T>,
) {
  return {
    arm,
    encode: (value: Omit<T, "kind">): Buffer => encodeMessage(arm, fields, value),
    /** @throws DecodeError if the message is malformed */
    decode: (bytes: Buffer, { from, to }: wire.Arm) =>
      ({ kind, ...readMessage(new wire.WireReader(bytes, from, to), fields) }) as T,
  };
}

/** Encodes a message with its tag and length, which is the same for an arm and a nested field. */
function encodeMessage(number: number, fields: Fields, message: object): Buffer {
  const writer = wire.frameWriter(128);
  for (const [name, [field, type, label]] of Object.entries(fields)) {
    const value = (message as Record<string, unknown>)[name];
    if (value === undefined) continue;
    if (label !== "repeated") putValue(writer, field, type, value);
    else if (type !== "uint")
      for (const item of value as unknown[]) putValue(writer, field, type, item);
    else {
      const packed = new ByteWriter(64);
      for (const item of value as number[]) packed.varint(item);
      wire.putBytesField(writer, field, packed.finish());
    }
  }
  return wire.finishFrame(writer, number);
}

function putValue(writer: ByteWriter, field: number, type: Field[1], value: unknown): void {
  if (typeof type === "object") writer.bytes(encodeMessage(field, type, value as object));
  else if (type === "string") wire.putTextField(writer, field, value as string);
  else wire.putNumberField(writer, field, Number(value));
}

/** Reads fields up to `reader.end`. Unknown fields are skipped. */
function readMessage(reader: wire.WireReader, fields: Fields): object {
  const message: Record<string, unknown> = {};
  const entries = Object.entries(fields);
  for (const [name, [, type, label]] of entries) {
    if (label === "repeated") message[name] = [];
    else if (label === undefined)
      message[name] = typeof type === "string" ? defaults[type] : undefined;
  }
  while (reader.at < reader.end) {
    const tag = reader.tag();
    const [name, [, type, label]] =
      entries.find(([, [n]]) => n === Math.floor(tag / 8)) ?? unknownField;
    const isVarint = type === "uint" || type === "bool";
    if (isVarint && label === "repeated" && tag % 8 === 2) {
      // Repeated integers are normally packed, but a writer may also send them one by one.
      for (const to = reader.span(); reader.at < to;)
        (message[name] as number[]).push(reader.varint());
    } else if (type === undefined || tag % 8 !== (isVarint ? 0 : 2)) reader.skip(tag);
    else if (label === "repeated") (message[name] as unknown[]).push(readValue(reader, type));
    else message[name] = readValue(reader, type);
    if (label === "optional" && !message[name]) delete message[name];
  }
  return message;
}

function readValue(reader: wire.WireReader, type: Field[1]): unknown {
  if (type === "string") return reader.text();
  if (type === "uint") return reader.varint();
  if (type === "bool") return reader.bool();
  const outer = reader.end;
  reader.end = reader.span();
  const message = readMessage(reader, type);
  reader.end = outer;
  return message;
}
