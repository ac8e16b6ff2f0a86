/** The node, clock and clients behind a test server. The published types must not refer to this file. */
import { once } from "node:events";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { checkOptions } from "../clients/typescript/check-options.ts";
import {
  type Client,
  createClient,
  QuorumQError,
  type TaskDefinition,
  type TaskRecord,
  type TaskRecordOf,
} from "../clients/typescript/index.ts";
import { driverOf } from "../clients/typescript/outbox/drivers.ts";
import { realWallMs } from "../clients/typescript/real-time.ts";
import {
  type ClientEffects,
  type TestServerLink,
  testServerEffects,
} from "../clients/typescript/system.ts";
import { constants } from "../common/base/constants/index.ts";
import type { Random } from "../common/base/effects.ts";
import type { Duration } from "../common/base/task/duration.ts";
import { Driver } from "./driver.ts";
import { TestNode, type TestNodeOptions } from "./node/test-node.ts";
import type { EnqueuedFilter } from "./options.ts";
import {
  checkSettingGroups,
  durationMsOf,
  epochMsOf,
  invalidOption,
  type TestServerOptions,
  testServerOptionNames,
  timeRule,
} from "./options.ts";
import { ResultWaits } from "./result-waits.ts";
import { VirtualClock } from "./virtual-time.ts";

/** @throws QuorumQError invalid_argument */
export async function startInProcessServer(given?: TestServerOptions): Promise<InProcessServer> {
  const options: TestServerOptions = checkOptions(given, new Set(testServerOptionNames));
  const listener = createServer({ pauseOnConnect: true }).unref();
  await once(listener.listen({ host: "127.0.0.1", port: 0, exclusive: true }), "listening");
  let server: InProcessServer | undefined;
  try {
    server = new InProcessServer(listener, options);
    await server.start();
    return server;
  } catch (error) {
    await (server?.close() ?? once(listener.close(), "close"));
    throw error;
  }
}

export class InProcessServer {
  readonly url: string;
  readonly clock: VirtualClock;
  readonly client: Client;
  readonly node: TestNode;
  /** The client of the server's own worker, whose claims pass `Driver.ownBarrier`. */
  private readonly workerClient: Client;
  private readonly worker: { start(): Promise<unknown> } | null;
  private readonly options: TestServerOptions;
  private readonly effects: ClientEffects;
  private readonly listener: Server;
  private readonly sockets = new Set<Socket>();
  private readonly driver: Driver;
  private readonly waits: ResultWaits;
  private workerStarted: Promise<unknown> | null = null;
  private closed: Promise<void> | null = null;
  private isNodeStopped = false;

  constructor(listener: Server, options: TestServerOptions) {
    const {
      tasks = [],
      concurrency = 10,
      maxChainLength = 1000,
      // Longer than the real time for which an execution waits for the branches of its handler.
      idleSeconds = 2,
      logger,
      middleware,
      codec,
    } = options;
    if (!(maxChainLength >= 0))
      throw invalidOption("maxChainLength", "must be a number, 0 or more");
    const idleMs = durationMsOf("idleSeconds", idleSeconds);
    const { port } = listener.address() as AddressInfo;
    this.url = `http://127.0.0.1:${port}`;
    this.listener = listener;
    this.options = options;
    const clock = new VirtualClock(startMsOf(options));
    this.clock = clock;
    // The same start time gives the same task ids, and so the same jitter of every backoff.
    const random = seededRandom(
      clock.wallMs() + (options.startAt === undefined ? port / 65_536 : 0),
    );
    this.node = createNode({ clock, timers: clock.nodeTimers, random, port }, options);
    const startWorker = async () => {
      this.workerStarted ??= this.worker?.start() ?? null;
      await this.workerStarted;
    };
    this.driver = new Driver(this.node, clock, { maxChainLength, idleMs, startWorker });
    this.waits = new ResultWaits({
      idleMs,
      drain: () => this.advance(0),
      isRunning: () => this.driver.isRunning,
      hasConnections: () => this.sockets.size > 0,
      getTask: (id) => this.workerClient.tasks.get(id),
      getBatch: (id) => this.workerClient.batches.get(id),
    });
    const send = this.driver.sharedBarrier.guard((request) => this.send(request));
    const base = { clock, timers: clock.clientTimers, random };
    this.effects = { ...base, testServer: this.linkFor(send) };
    const own = { ...base, testServer: this.linkFor(this.driver.ownBarrier.guard(send)) };
    this.client = createClient(this.url, { effects: this.effects, logger, middleware, codec });
    this.workerClient = createClient(this.url, { effects: own, logger, middleware, codec });
    // A sandbox would load its module without the test runner's transforms and mocks.
    const unboxed = tasks.map((task) => ({ ...task, sandbox: undefined }));
    // A handler must also work when it starts from the top after every suspension, as on another worker.
    const local = { tasks: unboxed, concurrency, parkedExecutions: 0 };
    this.worker = tasks.length > 0 ? this.workerClient.createWorker(local) : null;
  }

  async start(): Promise<void> {
    await this.node.start();
    await this.clock.settle();
    testServerEffects().set(this.url, this.effects);
    this.listener.on("connection", (socket) => {
      this.sockets.add(socket);
      socket.on("error", () => socket.destroy()).once("close", () => this.sockets.delete(socket));
      void this.node.adopt(socket);
    });
    for (const [name, settings] of Object.entries(this.options.queues ?? {}))
      await this.client.queues.set(name, settings);
    if (this.worker) await this.client.definitions.publish(this.options.tasks ?? []);
    if (this.options.outbox) await this.openOutbox(this.options.outbox);
  }

  private async openOutbox(db: object): Promise<void> {
    const outbox = this.client.outbox(db);
    await outbox.migrate();
    // Rows that an earlier test has left would become tasks of this one.
    for (const table of ["outbox", "outbox_deferred", "outbox_claims"])
      await driverOf(db, "outbox").query(`DELETE FROM quorumq.${table}`, []);
    await outbox.createRelay().start();
  }

  private linkFor(send: TestServerLink["send"]): TestServerLink {
    return {
      send: (request) =>
        new Promise((resolve, reject) => {
          request.signal.throwIfAborted();
          request.signal.addEventListener("abort", () => reject(request.signal.reason));
          (this.isNodeStopped ? this.send(request) : send(request)).then(resolve, reject);
        }),
      trackHandler: (handler) => this.driver.trackHandler(handler),
      trackResultWait: (id, abort, kind) => this.waits.add(id, abort, kind),
      addRelay: (flush) => this.driver.relays.add(flush),
      flushRelays: () => this.driver.relays.flush(),
    };
  }

  private readonly send: TestServerLink["send"] = async (request) => {
    if (!this.isNodeStopped) return this.node.send(request);
    // An error that clients do not retry.
    const text = '{"code":"precondition_failed","error":"the test server is closed"}';
    return { status: 412, headers: {}, text };
  };

  async advance(duration: Duration): Promise<void> {
    const ms = durationMsOf("duration", duration);
    return this.driver.run(() => {
      const endMs = epochMsOf(this.clock.wallMs() + ms);
      if (endMs === null) throw invalidOption("duration", `its end ${timeRule}`);
      return endMs;
    });
  }

  async advanceTo(time: Date | string | number): Promise<void> {
    const endMs = epochMsOf(time);
    if (endMs === null) throw invalidOption("time", timeRule);
    return this.driver.run(() => {
      if (endMs < this.clock.wallMs()) throw invalidOption("time", "must not be before now()");
      return endMs;
    });
  }

  async enqueued(task?: TaskDefinition | string, filter?: EnqueuedFilter) {
    const { state } = checkOptions<EnqueuedFilter>(filter, new Set(["state"]));
    const queue = typeof task === "object" ? task.name : task;
    const found: TaskRecord[] = [];
    await this.driver.relays.flush();
    for await (const one of this.workerClient.tasks.list({ queue, state })) found.push(one);
    return found as TaskRecordOf<unknown>[];
  }

  close(): Promise<void> {
    this.closed ??= this.stop();
    return this.closed;
  }

  private async stop(): Promise<void> {
    testServerEffects().delete(this.url);
    const released = once(this.listener.close(), "close");
    for (const socket of this.sockets) socket.destroy();
    const stopNode = () => {
      this.isNodeStopped = true;
      return this.node.stop();
    };
    await this.driver.close([
      () => Promise.all([this.client.close(), this.workerClient.close()]),
      stopNode,
    ]);
    this.clock.release();
    await released;
  }
}

function startMsOf({ startAt }: TestServerOptions): number {
  // A test that has faked the date expects the server to agree. node:test fakes it as 1970.
  if (startAt === undefined) return epochMsOf(Date.now()) ?? realWallMs();
  const startMs = epochMsOf(startAt);
  if (startMs === null) throw invalidOption("startAt", timeRule);
  return startMs;
}

/** @throws QuorumQError invalid_argument if a setting is invalid */
function createNode(
  effects: Omit<TestNodeOptions, "settings">,
  { settings }: TestServerOptions,
): TestNode {
  checkSettingGroups(settings);
  // A test must still find its results after it has skipped a month.
  const longest = constants.delaySecondsMax;
  const retention = { doneSeconds: longest, failedSeconds: longest, ...settings?.retention };
  try {
    return new TestNode({ ...effects, settings: { ...settings, retention } });
  } catch (error) {
    const { name, message } = error as Error;
    if (name !== "ConfigError") throw error;
    throw new QuorumQError("invalid_argument", message, { field: "settings" });
  }
}

/** The generator Mulberry32. Nothing in a test server needs secure random numbers. */
function seededRandom(seed: number): Random {
  let state = seed ^ ((seed % 1) * 2 ** 31) ^ (seed / 2 ** 32);
  const unit = () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
  return { unit, fill: (bytes) => bytes.set(bytes.map(() => unit() * 256)) };
}
