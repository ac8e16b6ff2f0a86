/** Connections that occupy a node's descriptors and buffers, and never read a response. */
import { connect as connectHttp2 } from "node:http2";
import { connect, type Socket } from "node:net";
import type { Ports } from "../process.ts";
import { sized, varint } from "./hostile-frames.ts";
import { batchItems, listOf, longName } from "./tenant.ts";

export interface OccupationTarget {
  readonly ports: Ports;
  readonly token: string;
  /** An unfinished task of the tenant, with a large payload. */
  readonly taskId: string;
}

/** Starts a kind of request on a new connection. */
type Occupy = (socket: Socket, target: OccupationTarget, n: number) => void;

function httpRequest(token: string, endpoint: string, body = "", length = body.length): string {
  const [method, path] = endpoint.split(" ");
  const content =
    length > 0 ? `content-type: application/json\r\ncontent-length: ${length}\r\n` : "";
  return `${method} /v1${path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\n${content}\r\n${body}`;
}

function grpcMessage(bytes: Buffer, length = bytes.length): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(length, 1);
  return Buffer.concat([prefix, bytes]);
}

/** Opens gRPC streams on the socket, each of which sends a hello and its messages. */
function openStreams(
  socket: Socket,
  service: "producerpb.ProducerStream" | "workerpb.WorkerStream",
  token: string,
  messagesByStream: readonly Buffer[],
): void {
  const session = connectHttp2("http://a", { createConnection: () => socket });
  session.on("error", () => undefined);
  const headers = {
    ":method": "POST",
    ":path": `/${service}/Stream`,
    "content-type": "application/grpc",
    te: "trailers",
  };
  for (const messages of messagesByStream) {
    const stream = session.request(headers).on("error", () => undefined);
    stream.write(grpcMessage(sized(1, sized(1, token))));
    stream.write(messages);
  }
}

const halfMegabyte = Buffer.alloc(512 * 1024, " ");
const partialMessage = grpcMessage(halfMegabyte, 2 * halfMegabyte.length);
const absentQueues = (...prefix: readonly number[]) =>
  listOf(256, (i) => longName("absent", ...prefix, i));
const ready = (queues: readonly string[]) =>
  grpcMessage(
    sized(2, Buffer.concat([...queues.map((name) => sized(1, name)), varint(3 * 8), varint(1)])),
  );

const overHttp: Readonly<Record<string, Occupy>> = {
  "waiting claims"(socket, { token }, n) {
    const body = JSON.stringify({ queues: absentQueues(n), waitSeconds: 30 });
    socket.write(httpRequest(token, "POST /tasks/claim", body));
  },
  "waiting reads": (socket, { token, taskId }) =>
    socket.write(httpRequest(token, `GET /tasks/${taskId}/result?waitSeconds=60`)),
  watches(socket, { token }, n) {
    const elections = listOf(batchItems, (i) => ({ election: longName("watched", n, i) }));
    const body = JSON.stringify({ elections, waitSeconds: 30 });
    socket.write(httpRequest(token, "POST /elections/watch", body));
  },
  "event streams": (socket, { token, taskId }, n) =>
    socket.write(httpRequest(token, n % 2 ? `GET /tasks/${taskId}/events` : "GET /admin/events")),
  "partial bodies"(socket, { token }) {
    socket.write(httpRequest(token, "POST /tasks", "", 2 * halfMegabyte.length));
    socket.write(halfMegabyte);
  },
  "unread responses": (socket, { token, taskId }) =>
    socket.write(httpRequest(token, `GET /tasks/${taskId}`).repeat(6)),
  "idle HTTP connections"(socket, { token }, n) {
    if (n % 2 === 0) socket.write(httpRequest(token, "GET /identity"));
  },
};

const emptyTasks = grpcMessage(sized(3, Buffer.alloc(2000, "\x0a\x00", "latin1")));
const rejectedCreates = Buffer.concat(listOf(8, () => emptyTasks));

const overGrpc: Readonly<Record<string, Occupy>> = {
  "waiting streams"(socket, { token }, n) {
    const messages = listOf(8, (stream) => ready(absentQueues(n, stream)));
    openStreams(socket, "workerpb.WorkerStream", token, messages);
  },
  "partial messages": (socket, { token }) =>
    openStreams(socket, "producerpb.ProducerStream", token, [partialMessage, partialMessage]),
  "unread streams": (socket, { token }) =>
    openStreams(socket, "producerpb.ProducerStream", token, [rejectedCreates]),
  "idle gRPC connections"(socket, { token }, n) {
    const streams = listOf(50, () => Buffer.alloc(0));
    if (n % 2 === 0) openStreams(socket, "producerpb.ProducerStream", token, streams);
  },
};

export const occupationKinds = Object.keys({ ...overHttp, ...overGrpc });

/** Opens `count` connections, which take turns among the kinds. The node may close any of them. */
export async function occupy(
  target: OccupationTarget,
  kinds: readonly string[],
  count: number,
  sockets: Socket[],
): Promise<void> {
  const open = (kind: string, n: number) =>
    new Promise<void>((resolve) => {
      const socket = connect(kind in overHttp ? target.ports.http : target.ports.grpc, "127.0.0.1");
      sockets.push(socket.pause());
      socket.on("error", () => resolve());
      socket.once("connect", () => {
        (overHttp[kind] ?? overGrpc[kind])?.(socket, target, n);
        resolve();
      });
    });
  for (let n = 0; n * kinds.length < count && kinds.length > 0; n++) {
    await Promise.all(kinds.map((kind) => open(kind, n)));
  }
}
