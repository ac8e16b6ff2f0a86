/**
 * The systems that `bench/power-cut.ts` tests. Each can be started, given tasks, and asked which of
 * them survived.
 */
import { createHash } from "node:crypto";
import { connect, type Socket } from "node:net";
import { Queue } from "bullmq";
import { type Client, createClient } from "../../src/clients/typescript/index.ts";
import { freePort } from "../free-port.ts";
import { NodeProcess } from "../node-process.ts";
import { Daemon } from "./daemon.ts";
import type { RedisSync } from "./redis-server.ts";

export interface SystemUnderTest {
  /** Starts the system, or restarts it with its existing data. */
  start(): Promise<void>;
  /** Resolves when the task is acknowledged. */
  create(number: number): Promise<void>;
  /** Returns the numbers of the stored tasks. */
  storedTasks(): Promise<ReadonlySet<number>>;
  /** Kills the system, as a power failure would. */
  kill(): Promise<void>;
}

export interface Candidate {
  readonly title: string;
  readonly create: (folder: string) => SystemUnderTest;
}

const queueName = "cut";

export const candidates: readonly Candidate[] = [
  { title: "QuorumQ, plain", create: (folder) => new Quorumq(folder) },
  { title: "QuorumQ, keyed 1 KB", create: (folder) => new KeyedQuorumq(folder) },
  { title: "BullMQ, Redis synced each second", create: (folder) => new Bullmq(folder, "everysec") },
  { title: "BullMQ, Redis synced always", create: (folder) => new Bullmq(folder, "always") },
  { title: "beanstalkd", create: (folder) => new Beanstalkd(folder) },
];

class Quorumq implements SystemUnderTest {
  private readonly folder: string;
  protected node: NodeProcess | null = null;
  protected producer: Client | null = null;

  constructor(folder: string) {
    this.folder = folder;
  }

  async start(): Promise<void> {
    this.node ??= await NodeProcess.prepare({ folder: this.folder, env: {}, execArgv: [] });
    // The first process may have exited on its own when its disk failed.
    this.node.exitError = null;
    await this.node.launch();
    const { grpc, token } = this.node.target;
    this.producer = createClient({ grpc, token });
    this.producer.on("waiting", () => undefined);
  }

  async create(number: number): Promise<void> {
    await this.producer?.tasks.enqueue(queueName, number);
  }

  async storedTasks(): Promise<ReadonlySet<number>> {
    const found = new Set<number>();
    if (this.node === null) return found;
    const { http, token } = this.node.target;
    const client = createClient(http, { transport: "http", token });
    for await (const task of client.tasks.list({ queue: queueName, limit: 1_000 })) {
      found.add(Number(task.payload));
    }
    return found;
  }

  async kill(): Promise<void> {
    await this.node?.kill();
  }
}

const keyedQueues = Array.from({ length: 10 }, (_, i) => `${queueName}-${i}`);
const keyedPriorities = 3;
const keyedPayloadBytes = 1000;
/** The number of keys that are repeated at once. */
const repeatsInFlight = 500;

/** Returns a task whose payload is incompressible, and differs from all others throughout. */
function keyedTask(number: number) {
  const hash = createHash("shake128", { outputLength: (keyedPayloadBytes * 3) / 4 });
  return {
    queue: keyedQueues[number % keyedQueues.length] as string,
    payload: hash.update(String(number)).digest("base64"),
    options: { idempotencyKey: `key-${number}`, priority: number % keyedPriorities },
  };
}

/** A task counts as stored only if it is unchanged, and its key still leads to it. */
class KeyedQuorumq extends Quorumq {
  /** The numbers of the acknowledged tasks, by id. */
  private readonly numbers = new Map<string, number>();

  override async create(number: number): Promise<void> {
    const { id } = await this.enqueue(number);
    this.numbers.set(id, number);
  }

  override async storedTasks(): Promise<ReadonlySet<number>> {
    // First, because a repeated key would create a lost task again.
    const intact = await this.intactTasks();
    const found = new Set<number>();
    for (let at = 0; at < intact.length; at += repeatsInFlight) {
      const repeats = intact.slice(at, at + repeatsInFlight).map(async (number) => {
        const { id, duplicate } = await this.enqueue(number);
        if (duplicate && this.numbers.get(id) === number) found.add(number);
      });
      await Promise.all(repeats);
    }
    if (found.size < intact.length)
      console.log(`${intact.length - found.size} keys were forgotten`);
    return found;
  }

  private async intactTasks(): Promise<number[]> {
    const { http, token } = (this.node as NodeProcess).target;
    const client = createClient(http, { transport: "http", token });
    const intact: number[] = [];
    for (const name of keyedQueues) {
      for await (const task of client.tasks.list({ queue: name, limit: 1_000 })) {
        const number = this.numbers.get(task.id);
        if (number === undefined) continue;
        const { queue, payload, options } = keyedTask(number);
        const isInPlace = task.queue === queue && task.priority === options.priority;
        if (isInPlace && task.payload === payload) intact.push(number);
        else console.log(`task ${task.id} has changed`);
      }
    }
    return intact;
  }

  private enqueue(number: number) {
    const { queue, payload, options } = keyedTask(number);
    return (this.producer as Client).tasks.enqueue(queue, payload, options);
  }
}

class Bullmq implements SystemUnderTest {
  private readonly folder: string;
  private readonly sync: RedisSync;
  private daemon: Daemon | null = null;
  private queue: Queue | null = null;

  constructor(folder: string, sync: RedisSync) {
    this.folder = folder;
    this.sync = sync;
  }

  async start(): Promise<void> {
    const port = await freePort();
    const file = ["--dir", this.folder, "--appendonly", "yes", "--appendfsync", this.sync];
    const address = ["--bind", "127.0.0.1", "--port", String(port), "--save", ""];
    this.daemon = new Daemon({ program: "redis-server", args: [...address, ...file] });
    await this.daemon.listening(port);
    const connection = { host: "127.0.0.1", port, maxRetriesPerRequest: null };
    this.queue = new Queue(queueName, { connection });
    this.queue.on("error", () => undefined);
  }

  async create(number: number): Promise<void> {
    await this.queue?.add("task", number);
  }

  async storedTasks(): Promise<ReadonlySet<number>> {
    const jobs = (await this.queue?.getWaiting(0, -1)) ?? [];
    return new Set(jobs.map(({ data }) => Number(data)));
  }

  async kill(): Promise<void> {
    void this.queue?.disconnect();
    await this.daemon?.kill();
  }
}

/** A minimal client for the beanstalkd protocol. */
class Beanstalkd implements SystemUnderTest {
  private readonly folder: string;
  private daemon: Daemon | null = null;
  private socket: Socket | null = null;
  private text = "";
  /** Received lines that have not been read yet, and readers waiting for a line. */
  private readonly lines: string[] = [];
  private readonly waiting: ((line: string) => void)[] = [];

  constructor(folder: string) {
    this.folder = folder;
  }

  async start(): Promise<void> {
    const port = await freePort();
    const args = ["-l", "127.0.0.1", "-p", String(port), "-b", this.folder];
    this.daemon = new Daemon({ program: "beanstalkd", args });
    await this.daemon.listening(port);
    this.text = "";
    this.lines.length = 0;
    this.waiting.length = 0;
    this.socket = connect({ host: "127.0.0.1", port });
    this.socket.on("error", () => undefined);
    this.socket.setEncoding("latin1").on("data", (text: string) => {
      const lines = (this.text + text).split("\r\n");
      this.text = lines.pop() ?? "";
      for (const line of lines) {
        const next = this.waiting.shift();
        if (next === undefined) this.lines.push(line);
        else next(line);
      }
    });
  }

  async create(number: number): Promise<void> {
    const body = String(number);
    const response = await this.request(`put 0 0 60 ${body.length}\r\n${body}`);
    if (!response.startsWith("INSERTED")) throw new Error(response);
  }

  async storedTasks(): Promise<ReadonlySet<number>> {
    const found = new Set<number>();
    for (;;) {
      const response = await this.request("reserve-with-timeout 0");
      if (!response.startsWith("RESERVED")) return found;
      found.add(Number(await this.line()));
    }
  }

  async kill(): Promise<void> {
    this.socket?.destroy();
    await this.daemon?.kill();
  }

  private request(text: string): Promise<string> {
    this.socket?.write(`${text}\r\n`);
    return this.line();
  }

  private line(): Promise<string> {
    const line = this.lines.shift();
    if (line !== undefined) return Promise.resolve(line);
    return new Promise((resolve) => this.waiting.push(resolve));
  }
}
