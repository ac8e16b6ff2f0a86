/**
 * An in-memory server for both streams. It uses only proto-loader on the .proto files, so it shares
 * no codec with the SDK. It follows the protocol except for the errors that a test injects.
 */
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { formatTaskId, shardOfTaskId } from "../../../../src/common/base/task/id.ts";

export interface WireTask {
  seq: number;
  command: string;
  payload: Buffer;
  priority: number;
  max_attempts: number;
  delay_seconds: number;
  idempotency_key: string;
  starts_run: Buffer;
  run_at: { seconds: number; nanos: number } | null;
}

export interface WireFrame {
  tasks: WireTask[];
  run_id: Buffer;
}

interface Ack {
  seq: number;
  ok: boolean;
  task_id?: string;
  code?: string;
  error_message?: string;
  duplicate?: boolean;
  not_leader?: object;
}

export interface HeldTask {
  id: string;
  command: string;
  payload: Buffer;
  attempts: number;
  lease_token: number;
}

// biome-ignore lint/suspicious/noExplicitAny: messages as proto-loader makes them
type Message = any;
type Call = grpc.ServerDuplexStream<Message, Message>;

const protoFolder = fileURLToPath(new URL("../../../../proto/", import.meta.url));

export class FakeServer {
  /** Every received create frame. */
  readonly frames: WireFrame[] = [];
  /** Every settle and heartbeat of workers, with the name of the message's arm. */
  readonly settles: { kind: string; message: Message }[] = [];
  readonly hellos: Message[] = [];
  readonly readys: Message[] = [];
  /** Created tasks, by id. */
  readonly created = new Map<string, string>();
  readonly producers = new Set<Call>();
  readonly workers = new Set<Call>();
  /** The maximum number of Readys that were outstanding at once. */
  readysAtOnce = 0;
  confirmsStarts = true;
  shards = 1;
  nodes: Message[] = [];
  clusterId = "";
  port = 0;
  /** The status with which every hello fails, or null to accept it. */
  rejectHello: { code: grpc.status; details: string } | null = null;
  /** Error code for every create, or null. */
  rejectCreates: string | null = null;
  /** If set, `rejectCreates` applies only to this queue. */
  rejectedQueue: string | null = null;
  leaderHint: object | null = null;
  /** Error code for every Ready, in CamelCase, or null; the stream stays open. */
  rejectReadys: string | null = null;
  /** If true, frames are recorded and applied but not acknowledged. */
  holdAcks = false;
  /** If true, streams get no hello_ack. */
  isDeaf = false;
  /** Error codes for settles, by arm name. */
  readonly rejectSettles = new Map<string, string>();
  private readonly canceledChildren = new Set<string>();
  /** Additional fields of every nack's ack. */
  nackAck: object = {};
  private readonly keys = new Map<string, string>();
  private readonly server = new grpc.Server();
  private readonly ready: { call: Call; count: number }[] = [];
  private readonly tasks: HeldTask[] = [];
  private readonly watchers: (() => void)[] = [];
  private nextId = 1;

  async listen(): Promise<string> {
    const definition = loadSync(["producerpb.proto", "workerpb.proto"], {
      keepCase: true,
      longs: Number,
      defaults: true,
      arrays: true,
      oneofs: true,
      includeDirs: [protoFolder],
    });
    const root: Message = grpc.loadPackageDefinition(definition);
    this.server.addService(root.producerpb.ProducerStream.service, {
      Stream: (call: Call) => this.serve(call, this.producers, (event) => this.create(call, event)),
    });
    this.server.addService(root.workerpb.WorkerStream.service, {
      Stream: (call: Call) => this.serve(call, this.workers, (event) => this.work(call, event)),
    });
    this.port = await new Promise<number>((resolve, reject) => {
      this.server.bindAsync(
        `127.0.0.1:${this.port}`,
        grpc.ServerCredentials.createInsecure(),
        (error, port) => (error ? reject(error) : resolve(port)),
      );
    });
    return `127.0.0.1:${this.port}`;
  }

  /** Breaks every stream, as a lost connection does. */
  reset(): void {
    for (const call of [...this.producers, ...this.workers]) {
      call.emit("error", { code: grpc.status.UNAVAILABLE, details: "reset by the test" });
    }
    this.producers.clear();
    this.workers.clear();
    this.ready.length = 0;
  }

  close(): void {
    this.server.forceShutdown();
  }

  /** Makes a task ready, and delivers it if a worker waits. */
  addTask(command: string, payload: string, more: object = {}): HeldTask {
    const id = `01890a5d-ac96-774b-bcce-${(this.nextId++).toString(16).padStart(12, "0")}`;
    const held = { id, command, payload: Buffer.from(payload), attempts: 1, lease_token: 4096 };
    held.lease_token += this.nextId;
    this.tasks.push({ ...held, ...more });
    this.handOut();
    return held;
  }

  /** Sends every worker the list of nodes. */
  sendNodes(nodes: object[]): void {
    for (const call of [...this.workers, ...this.producers]) call.write({ cluster: { nodes } });
  }

  cancel(task: HeldTask, isChild = false): void {
    if (isChild) this.canceledChildren.add(task.id);
    const cancel = { task_id: task.id, lease_token: task.lease_token, keeps_lease: isChild };
    for (const call of this.workers) call.write({ cancel });
  }

  /** Sends workers an event unchanged. */
  sendToWorkers(event: object): void {
    for (const call of this.workers) call.write(event);
  }

  settlesOf(kind: string): Message[] {
    return this.settles.filter((settle) => settle.kind === kind).map(({ message }) => message);
  }

  /** Resolves when the condition holds; checked after every event from a client. */
  until(condition: () => boolean): Promise<void> {
    return new Promise((resolve) => {
      const check = (): boolean => {
        if (!condition()) return false;
        this.watchers.splice(this.watchers.indexOf(check), 1);
        resolve();
        return true;
      };
      this.watchers.push(check);
      check();
    });
  }

  private serve(call: Call, calls: Set<Call>, handle: (event: Message) => void): void {
    let isGreeted = false;
    call.on("data", (event: Message) => {
      // A write after `reset` would destroy the stream before its status is sent.
      if (call.writableEnded) return;
      if (!isGreeted) {
        isGreeted = true;
        this.greet(call, calls, event);
      } else {
        handle(event);
      }
      for (const watcher of [...this.watchers]) watcher();
    });
    const gone = (): void => {
      calls.delete(call);
      for (let i = this.ready.length - 1; i >= 0; i--) {
        if (this.ready[i]?.call === call) this.ready.splice(i, 1);
      }
      for (const watcher of [...this.watchers]) watcher();
    };
    call.on("end", () => {
      gone();
      call.end();
    });
    call.on("cancelled", gone);
  }

  private greet(call: Call, calls: Set<Call>, event: Message): void {
    this.hellos.push(event.hello);
    if (this.isDeaf) return;
    if (this.rejectHello !== null) {
      call.emit("error", this.rejectHello);
      return;
    }
    calls.add(call);
    const { shards, nodes, clusterId: cluster_id } = this;
    const cluster = {
      node_id: "n1",
      shards,
      nodes,
      cluster_id,
    };
    call.write({ hello_ack: { tenant_id: "default", ...cluster } });
  }

  private create(call: Call, event: Message): void {
    const frame: WireFrame = event.create_batch;
    this.frames.push(frame);
    let [run, first] = [frame, 0];
    const acks = frame.tasks.map((task, i) => {
      if (task.starts_run.length > 0) {
        [run, first] = [{ ...frame, run_id: task.starts_run }, i];
      }
      return this.createOne(run, task, i - first);
    });
    if (!this.holdAcks) call.write({ create_ack_batch: { acks } });
  }

  private createOne(frame: WireFrame, task: WireTask, index: number): Ack {
    const { seq } = task;
    if (this.rejectCreates !== null && (this.rejectedQueue ?? task.command) === task.command) {
      const hint = this.leaderHint === null ? {} : { not_leader: this.leaderHint };
      return { seq, ok: false, code: this.rejectCreates, error_message: "refused", ...hint };
    }
    const content = `${task.command} ${task.payload.toString()}`;
    const keyed = this.keys.get(task.idempotency_key);
    const id = keyed ?? this.idOf(frame, index);
    const known = this.created.get(id);
    if (known !== undefined && known !== content) {
      return { seq, ok: false, code: "idempotency_conflict", error_message: "other request" };
    }
    this.created.set(id, content);
    if (task.idempotency_key !== "") this.keys.set(task.idempotency_key, id);
    return { seq, ok: true, task_id: id, duplicate: known !== undefined };
  }

  /** Returns the id of a task in a block. Byte 15 keeps it in the first task's shard. */
  private idOf(frame: WireFrame, index: number): string {
    if (frame.run_id.length !== 16) return `keyed-${this.nextId++}`;
    const id = Uint8Array.from(frame.run_id);
    const shard = shardOfTaskId(id, 0, this.shards);
    id[14] = index;
    id[15] = 0;
    while (shardOfTaskId(id, 0, this.shards) !== shard) id[15] = (id[15] as number) + 1;
    return formatTaskId(id);
  }

  private work(call: Call, event: Message): void {
    if (event.event === "ready") {
      this.readys.push(event.ready);
      if (this.rejectReadys !== null) {
        this.rejectReady(call);
        return;
      }
      this.ready.push({ call, count: Math.max(event.ready.count, 1) });
      this.readysAtOnce = Math.max(this.readysAtOnce, this.ready.length);
      this.handOut();
      return;
    }
    const kind: string = event.event;
    this.settles.push({ kind, message: event[kind] });
    if (kind === "start" ? !this.confirmsStarts : this.holdAcks) return;
    if (kind === "start") call.write({ start_ack: event.start });
    else if (kind === "result_batch") {
      const acks = event.result_batch.results.map((item: Message) => this.settleAck(kind, item));
      call.write({ result_ack_batch: { acks } });
    } else {
      const arm = kind === "release" ? "abandon_ack" : `${kind}_ack`;
      const canceled = kind === "heartbeat" && this.canceledChildren.has(event[kind].task_id);
      call.write({ [arm]: { canceled, ...this.settleAck(kind, event[kind]) } });
    }
  }

  /** Fails the outstanding Readys with the error in `rejectReadys`. */
  voidReadys(): void {
    for (const { call } of this.ready.splice(0)) this.rejectReady(call);
  }

  private rejectReady(call: Call): void {
    const code = this.rejectReadys;
    const hint = this.leaderHint === null ? {} : { not_leader: this.leaderHint };
    call.write({ error: { code, message: code, ...hint } });
  }

  private settleAck(kind: string, item: Message): object {
    const code = this.rejectSettles.get(kind);
    const { task_id, lease_token } = item;
    const more = kind === "nack" ? this.nackAck : {};
    if (code === undefined) return { task_id, lease_token, ok: true, ...more };
    return { task_id, lease_token, ok: false, code, error_message: "refused" };
  }

  private handOut(): void {
    while (this.tasks.length > 0 && this.ready.length > 0) {
      const { call, count } = this.ready.shift() as { call: Call; count: number };
      const tasks = this.tasks.splice(0, count);
      call.write(count === 1 ? { task: { task: tasks[0] } } : { task_batch: { tasks } });
    }
  }
}
