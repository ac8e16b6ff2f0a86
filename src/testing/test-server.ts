/** A real node in the test's own process, with its client and its worker. */
import type {
  Client,
  TaskDefinition,
  TaskPayloadOf,
  TaskRecord,
  TaskRecordOf,
} from "../clients/typescript/index.ts";
import type { Duration } from "../common/base/task/duration.ts";
import { startInProcessServer } from "./in-process-server.ts";
import type { EnqueuedFilter, TestServerOptions } from "./options.ts";

/** A server whose clock is paused until the test moves it. */
export interface TestServer extends AsyncDisposable {
  /** A client of this server. `close` closes it, together with its workers. */
  readonly client: Client;
  /**
   * The server's HTTP address on loopback. A client that `createClient` makes from it in this
   * process behaves like `client`, and any other program can connect to it.
   */
  readonly url: string;
  /** Returns the server's time. */
  now(): Date;
  /**
   * Runs handlers until nothing is due, including the tasks that they create. No time passes.
   * @throws QuorumQError timeout if tasks keep creating tasks, or a handler does not finish
   */
  drain(): Promise<void>;
  /**
   * Moves time forward, and drains at every instant at which something is due.
   * @param duration - in seconds, or a string such as `"1d"`
   * @throws QuorumQError like `drain`
   */
  advance(duration: Duration): Promise<void>;
  /** Like `advance`, up to a time: a `Date`, an RFC 3339 string, or ms since the epoch. */
  advanceTo(time: Date | string | number): Promise<void>;
  /** Returns the retained tasks of a definition, oldest first. */
  enqueued<Definition extends TaskDefinition>(
    task: Definition,
    filter?: EnqueuedFilter,
  ): Promise<TaskRecordOf<TaskPayloadOf<Definition>>[]>;
  /** Returns the retained tasks of a queue, or of all queues, oldest first. */
  enqueued(queue?: string, filter?: EnqueuedFilter): Promise<TaskRecord[]>;
  /** Stops the server, its client and their workers, and discards all data. */
  close(): Promise<void>;
}

/**
 * Starts a server in this process, with a store in memory and a clock of its own.
 *
 * @example
 * const server = await createTestServer({ tasks: [sendMail] });
 * const handle = await server.client.tasks.enqueue(sendMail, { to: "ada@example.org" });
 * await server.advance("1d");
 * expect(await handle.result()).toEqual({ messageId: "7" });
 * await server.close();
 *
 * @throws QuorumQError invalid_argument
 */
export async function createTestServer(given?: TestServerOptions): Promise<TestServer> {
  const started = await startInProcessServer(given);
  const close = () => started.close();
  // Plain functions, so that tests can destructure them.
  return {
    client: started.client,
    url: started.url,
    now: () => new Date(started.clock.wallMs()),
    drain: () => started.advance(0),
    advance: (duration) => started.advance(duration),
    advanceTo: (time) => started.advanceTo(time),
    enqueued: (task?: TaskDefinition | string, filter?: EnqueuedFilter) =>
      started.enqueued(task, filter),
    close,
    [Symbol.asyncDispose]: close,
  };
}
