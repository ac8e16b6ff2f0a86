/**
 * Handles HTTP pipelining: requests that arrive before the responses to earlier ones on their
 * connection.
 *
 * Node reads 64 KiB from a connection and emits every request in it in one event-loop iteration, so
 * a client at full speed would have hundreds of requests in progress while all others wait. Here, a
 * connection has one request in progress and a limited number waiting. If it sends more, the server
 * stops reading from it and rejects it after a delay; without the delay, the client would just
 * reconnect.
 *
 * There is a second reason to handle one request at a time: Node reports a closed connection only
 * to the request whose response is next. A long-polling claim after it would keep waiting.
 *
 * States of a connection: open → overflowed (no more requests are accepted; the rejection closes
 * it).
 */
import type { IncomingMessage, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { constants } from "../../../common/base/constants/index.ts";
import type { RequestBudget } from "../../../common/base/request-budget.ts";

export type RequestHandler = (request: IncomingMessage, response: ServerResponse) => void;

export interface PipelineDeps {
  readonly handle: RequestHandler;
  readonly requestBudget: RequestBudget;
  /** Rejects a connection with too many requests, after a delay, and closes it. */
  readonly reject: (response: ServerResponse) => void;
}

/** Returns a handler that serves the requests of each connection one at a time. */
export function serveSequentially(deps: PipelineDeps): RequestHandler {
  const queues = new WeakMap<Socket, RequestQueue>();
  return (request, response) => {
    let queue = queues.get(request.socket);
    if (queue === undefined) {
      queue = new RequestQueue(deps);
      queues.set(request.socket, queue);
    }
    queue.enqueue(request, response);
  };
}

type Exchange = readonly [request: IncomingMessage, response: ServerResponse];

class RequestQueue {
  private readonly deps: PipelineDeps;
  private isBusy = false;
  private waiting: Exchange[] = [];
  private hasOverflowed = false;
  private readonly onClose = (): void => this.startNext();

  constructor(deps: PipelineDeps) {
    this.deps = deps;
  }

  enqueue(request: IncomingMessage, response: ServerResponse): void {
    if (this.hasOverflowed) {
      stopReading(request.socket);
    } else if (!this.isBusy) {
      this.start(request, response);
    } else if (this.waiting.length < constants.httpPipelinedWaiting) {
      this.waiting.push([request, response]);
    } else {
      this.overflow(request.socket);
    }
  }

  private start(request: IncomingMessage, response: ServerResponse): void {
    this.isBusy = true;
    response.on("close", this.onClose);
    const { requestBudget, handle } = this.deps;
    const work = () => {
      if (!request.socket.destroyed) handle(request, response);
    };
    // A POST starts after all connections have been read. Short bodies are complete by then, and
    // the same code runs many times without a system call in between. Other requests start
    // immediately, because Node drops the response to a client that has half-closed its connection,
    // as some health checks do.
    if (request.method === "POST") requestBudget.defer(work);
    else requestBudget.run(work);
  }

  private startNext(): void {
    this.isBusy = false;
    const next = this.waiting.shift();
    if (next && !next[0].socket.destroyed) this.start(...next);
  }

  /** Discards the waiting requests. None of them has started, so they have no effect. */
  private overflow(socket: Socket): void {
    const [first] = this.waiting as [Exchange];
    this.hasOverflowed = true;
    this.waiting = [];
    stopReading(socket);
    this.deps.reject(first[1]);
  }
}

/** The private fields of Node's HTTP server on a connection. Tests verify their effect. */
interface ServedSocket extends Socket {
  _paused?: boolean;
  readonly parser?: { onIncoming(): number } | null;
}

/** The result of `onIncoming` that makes Node's parser ignore the rest of what it has read. */
const stopParsing = 2;

/**
 * Stops reading and parsing a connection. `pause` alone is not enough:
 * - Node resumes a connection after every message, unless it has Node's flag for clients that do
 *   not read their responses.
 * - Node would still create a request and a response for each of the hundreds of messages that it
 *   has read, and keep them until the connection closes. They survive garbage collections, which
 *   then delay all other clients.
 */
function stopReading(socket: ServedSocket): void {
  socket._paused = true;
  socket.pause();
  if (socket.parser) socket.parser.onIncoming = () => stopParsing;
}
