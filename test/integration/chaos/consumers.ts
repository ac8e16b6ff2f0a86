/** The workers, candidates and group members of a chaos run. They live through all of its faults. */
import { setTimeout as sleep } from "node:timers/promises";
import {
  createClient,
  createLeaderElector,
  createOwner,
  defineTask,
  type Worker,
  type WorkerTask,
} from "../../../src/clients/typescript/index.ts";
import { type Delivery, leaseMs, locks, queues, type StepEvent, type Term } from "./history.ts";
import { Loops } from "./loops.ts";
import type { Dice } from "./plan.ts";
import type { Recorder } from "./recorder.ts";

const { streamed, limited, quiet, sagas, ...unlimited } = queues;
const ttlSeconds = 2;
/** The time between two checks of who holds the locks, ms. */
const sampleMs = 50;

interface Restartable {
  start(): Promise<void>;
  stop(): Promise<void>;
}

export class Consumers {
  private readonly recorder: Recorder;
  private readonly dice: Dice;
  private readonly loops: Loops;
  private readonly workers: readonly Worker[];

  /** @param endpoints - the gRPC addresses of the nodes */
  constructor(recorder: Recorder, dice: Dice, endpoints: readonly string[]) {
    this.recorder = recorder;
    this.dice = dice;
    this.loops = new Loops(recorder);
    for (let i = 0; i < 8; i++) this.loops.start(0, () => this.work(Object.values(unlimited), 50));
    for (let i = 0; i < 4; i++) this.loops.start(0, () => this.work([limited], 300));
    this.workers = [this.streamWorker(endpoints), this.sagaWorker(), this.sagaWorker()];
    for (const worker of this.workers) {
      worker.on("waiting", () => undefined);
      worker.on("error", () => undefined);
      worker.start().catch((error) => recorder.error(`a worker did not start: ${error}`));
    }
    for (let i = 0; i < 2; i++) {
      this.candidate();
      this.member();
    }
  }

  async stop(): Promise<void> {
    const stops = this.workers.map((worker) => worker.stop({ graceSeconds: 1 }));
    await Promise.all([this.loops.stop(), ...stops]);
  }

  /** Workers misbehave only until the faults end. */
  private misbehaves(probability: number): boolean {
    return this.recorder.now() < this.recorder.history.healedMs && this.dice.chance(probability);
  }

  /** Claims a task over HTTP and settles it, sometimes only after its lease has expired. */
  private async work(queues: readonly string[], workMs: number): Promise<void> {
    const { body: delivery, outcome } = await this.recorder.claim(queues, 2);
    if (outcome !== "ok") await this.loops.sleep(500);
    if (delivery === null) return;
    await sleep(this.misbehaves(0.015) ? leaseMs + 500 : this.dice.between(0, workMs));
    const end = delivery.queue === unlimited.revised && this.misbehaves(0.4) ? "fail" : "complete";
    await this.recorder.settle(delivery, this.misbehaves(0.08) ? "nack" : end);
  }

  private streamWorker(endpoints: readonly string[]): Worker {
    const { recorder } = this;
    const startMs = recorder.now();
    const byLease = new Map<string, Delivery>();
    const leaseOf = ({ id, leaseToken }: WorkerTask) => `${id} ${leaseToken}`;
    const handler = async (task: WorkerTask) => {
      const { id, queue, leaseToken: token } = task;
      const name = String(task.json());
      const endMs = recorder.now();
      const delivery: Delivery = { id, queue, name, token, startMs, endMs, settles: [] };
      recorder.history.deliveries.push(delivery);
      byLease.set(leaseOf(task), delivery);
      await sleep(this.dice.between(0, 200));
      // The SDK resends a settle until it has a response, which may be after a restore.
      const span = { startMs: recorder.now(), endMs: Number.MAX_SAFE_INTEGER };
      delivery.settles.push({ action: "complete", outcome: "unknown", ...span });
    };
    const shared = [streamed, limited, queues.workflow, queues.ordered];
    const options = { queues: shared, handler, concurrency: 3, leaseSeconds: leaseMs / 1000 };
    const worker = createClient({ grpc: endpoints }).createWorker(options);
    worker.on("completed", ({ task }) => {
      const settles = byLease.get(leaseOf(task))?.settles ?? [];
      if (settles[0]) settles[0] = { ...settles[0], outcome: "ok", endMs: recorder.now() };
    });
    return worker;
  }

  private sagaWorker(): Worker {
    const { recorder } = this;
    const child = defineTask({ name: queues.children });
    const saga = defineTask({
      name: sagas,
      handler: async (name: string, { step, task }) => {
        const startMs = recorder.now();
        const run = async (steps: Pick<typeof step, "run">, id: string) => {
          const event = { queue: sagas, name, step: id, startMs };
          const record = (kind: StepEvent["kind"], token: number) => {
            recorder.history.steps.push({ ...event, kind, token, endMs: recorder.now() });
            return token;
          };
          const work = () => sleep(50, record("ran", Number(task.leaseToken)));
          record("returned", await steps.run(id, work));
        };
        await run(step, "charge");
        try {
          await step.sleep("pause", "300ms");
          await step.invoke(child, name);
          await step.waitFor("approved");
          await run(step, "ship");
        } catch (error) {
          await run(step.cleanup, "refund");
          throw error;
        }
      },
    });
    const options = { tasks: [saga], concurrency: 3, leaseSeconds: leaseMs / 1000 };
    return createClient([...recorder.urls]).createWorker(options);
  }

  private candidate(): void {
    let token = 0;
    const elector = createLeaderElector({
      endpoints: this.recorder.urls,
      lock: locks.election,
      ttlSeconds,
      onLeadershipChange(_isLeader, change) {
        token = change.token;
      },
    });
    this.observe(locks.election, () => (elector.isLeader() ? token : null));
    this.comeAndGo(elector);
  }

  private member(): void {
    const tokens = new Map<string, number>();
    const owner = createOwner({
      endpoints: this.recorder.urls,
      group: "parts",
      resources: locks.resources,
      ttlSeconds,
      onAcquire: (resource, _signal, token) => void tokens.set(resource, token),
      onRelease: (resource) => void tokens.delete(resource),
    });
    for (const lock of locks.resources) {
      this.observe(lock, () => (owner.owns(lock) ? (tokens.get(lock) ?? null) : null));
    }
    this.comeAndGo(owner);
  }

  /** Restarts a client every few seconds while there are faults, so that its locks move. */
  private comeAndGo(client: Restartable): void {
    this.loops.start(300, async () => {
      void client.start();
      do await this.loops.sleep(1_000);
      while (!this.loops.isStopped && !this.misbehaves(0.15));
      await client.stop();
    });
  }

  /** Records the terms of one client. @param heldToken - returns null unless it holds the lock */
  private observe(lock: string, heldToken: () => number | null): void {
    const { recorder } = this;
    let term: Term | null = null;
    this.loops.start(sampleMs, () => {
      const endMs = recorder.now();
      const token = heldToken();
      if (token === null) return;
      if (term?.token === token) term.endMs = endMs;
      else {
        term = { lock, token, startMs: recorder.now(), endMs };
        recorder.history.terms.push(term);
      }
    });
  }
}
