/** Producers and workers of a simulated cluster. Each request goes through a random node. */
import { errorCodes, QueueError } from "../../../src/common/base/errors.ts";
import { formatTaskId } from "../../../src/common/base/task/id.ts";
import type { Grant } from "../../../src/server/router/router.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

/** Client request timeout, in ms. */
const timeoutMs = 3_000;
/** Delays after an election at which former leaders are queried, in ms. */
const staleReadDelaysMs = [20, 60, 120, 200];

/**
 * Sends a request and calls back once: with the response, or with null after `timeoutMs`.
 * @param to - the target node; defaults to a random running node
 */
export function sendRequest<T>(
  sim: ClusterSim,
  send: (router: ShardRouter, done: (value: T) => void) => void,
  then: (value: T | null) => void,
  to?: SimNode,
): void {
  const up = sim.nodes.filter((node) => node.state === "up" && node.router);
  const node = to ?? sim.clientRandom.pick(up);
  let over = false;
  const end = (value: T | null) => {
    if (over) return;
    over = true;
    then(value);
  };
  sim.time.after(timeoutMs * 1000, () => end(null));
  if (!node?.router) return;
  const { router } = node;
  const request = { node, router };
  sim.pendingRequests.add(request);
  const done = (value: T) => {
    sim.pendingRequests.delete(request);
    end(value);
  };
  sim.guard(() => send(router, (value) => sim.guard(() => done(value))));
}

export class Producer {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly name: string;
  private number = 0;

  constructor(sim: ClusterSim, number: number) {
    this.sim = sim;
    this.name = `p${number}`;
    this.random = new Stream(sim.scenario.seed, `producer ${number}`);
  }

  start(): void {
    const { sim } = this;
    sim.time.after(this.random.around(sim.scenario.clientEveryMs) * 1000, () => {
      if (sim.draining) return;
      const count = this.random.pick([1, 1, 3, 10]);
      const keys = Array.from({ length: count }, () => `${this.name}-${this.number++}`);
      const isDelayed = this.random.chance(0.15);
      const delayMs = isDelayed ? this.random.between(10, sim.scenario.delayMaxMs) : 0;
      this.create(keys, delayMs);
    });
  }

  private create(keys: readonly string[], delayMs: number): void {
    const { sim, random } = this;
    sim.activeClients.add(this);
    const { nowUs } = sim.time;
    for (const key of keys) sim.checks.createSent(key, nowUs, delayMs);
    sendRequest<readonly string[]>(
      sim,
      (router, done) => {
        const batch = router.createBatch("t");
        for (const key of keys) {
          const payload = Buffer.from(key);
          const task = { queue: "q", priority: 0, maxAttempts: 1000, delayMs, runAtMs: 0 };
          batch.add({ ...task, metadata: null, idempotencyKey: key }, payload, 0, payload.length);
        }
        batch.send(null, (results) => {
          const left: string[] = [];
          for (const [i, key] of keys.entries()) {
            const isConflict = results.codes[i] === errorCodes.idempotency_conflict.number;
            must(!isConflict, "a repeated create does not conflict with itself", key);
            if (results.codes[i] === 0) {
              sim.counts.acknowledged++;
              const id = formatTaskId(results.ids, 16 * i);
              sim.checks.acknowledged(key, id);
              sim.histories.created(id, nowUs);
            } else left.push(key);
          }
          done(left);
        });
      },
      (left) => {
        const remaining = left ?? keys;
        if (remaining.length === 0) {
          sim.activeClients.delete(this);
          this.start();
        }
        // The outcome is unknown, but the idempotency keys make a retry safe.
        else sim.time.after(random.around(50_000), () => this.create(remaining, delayMs));
      },
    );
  }
}

interface LeasedTask {
  readonly id: Buffer;
  readonly token: number;
}

export class Worker {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly name: string;
  private number = 0;

  constructor(sim: ClusterSim, number: number) {
    this.sim = sim;
    this.name = `w${number}`;
    this.random = new Stream(sim.scenario.seed, `worker ${number}`);
  }

  start(): void {
    const { sim, random } = this;
    if (sim.over) {
      sim.activeClients.delete(this);
      return;
    }
    sim.activeClients.add(this);
    const workerId = `${this.name}#${this.number++}`;
    const { nowUs } = sim.time;
    const { leaseMs, claimWaitMs: waitMs } = sim.scenario;
    sendRequest<readonly LeasedTask[]>(
      sim,
      (router, done) => {
        const request = { tenant: "t", queues: null, bytesMax: 1_000_000, workerId };
        const count = random.pick([1, 5, 30]);
        router.claim({ ...request, count, leaseMs, waitMs }, (outcome) => {
          if (outcome.kind !== "granted") {
            done([]);
            return;
          }
          sim.counts.acknowledged++;
          done(outcome.grants.flatMap((grant) => this.take(grant, nowUs)));
        });
      },
      (held) => {
        if (!held || held.length === 0) sim.time.after(random.around(30_000), () => this.start());
        else this.work(held, workerId);
      },
    );
  }

  private take(grant: Grant, calledUs: number): LeasedTask[] {
    const { sim } = this;
    const { ids, count, leaseToken: token, payloads: block, payloadFrom, payloadTo } = grant;
    return Array.from({ length: count }, (_, i) => {
      const id = Buffer.from(ids.subarray(16 * i, 16 * i + 16));
      const name = formatTaskId(id);
      const payload = block.toString("utf8", payloadFrom[i], payloadTo[i]);
      const attempts = grant.attempts[i] as number;
      sim.checks.delivered(name, payload, token, {
        attempts,
        calledUs,
        respondedUs: sim.time.nowUs,
        leaseMs: sim.scenario.leaseMs,
      });
      sim.histories.claimed(name, calledUs, token, attempts);
      return { id, token };
    });
  }

  private work(held: readonly LeasedTask[], workerId: string): void {
    const { sim, random } = this;
    const roll = random.unit();
    if (!sim.draining && roll < 0.1) {
      this.start(); // the worker crashes and its leases expire
      return;
    }
    const waitMs = !sim.draining && roll < 0.2 ? sim.scenario.leaseMs + 600 : random.around(40);
    sim.time.after(waitMs * 1000, () => this.settle(held, workerId));
  }

  private settle(held: readonly LeasedTask[], workerId: string): void {
    const { sim, random } = this;
    const kind = !sim.draining && random.chance(0.15) ? "nack" : "complete";
    sendRequest<boolean>(
      sim,
      (router, done) => {
        const batch = router.settleBatch("t", workerId);
        const reporters = held.map((one) => this.settling(one, kind));
        for (const { id, token } of held) {
          if (kind === "nack") batch.nack(id, 0, token, 50, "again");
          else batch.complete(id, 0, token, null);
        }
        batch.send(({ codes }) => {
          const codeOf = (i: number) => codes[i] as number;
          for (const [i, report] of reporters.entries()) report(codeOf(i));
          done(held.every((_, i) => codeOf(i) === 0 || codeOf(i) === errorCodes.lease_lost.number));
        });
      },
      (isOver) => {
        // Retrying is safe because the settle carries the same token.
        if (isOver) this.start();
        else sim.time.after(random.around(50_000), () => this.settle(held, workerId));
      },
    );
  }

  /** Records that a settle is sent. @returns a callback for its result code */
  private settling({ id, token }: LeasedTask, kind: "nack" | "complete"): (code: number) => void {
    const { checks, histories, counts } = this.sim;
    const name = formatTaskId(id);
    const isStale = checks.isStale(name, token);
    if (kind === "nack") checks.returnsTask(name, token);
    const report = histories.settling(name, kind, token);
    return (code) => {
      if (code === 0) {
        const isRepeated = checks.settled.get(name) === token;
        must(!isStale || isRepeated, "a stale token settles nothing", name, token);
        counts.acknowledged++;
        if (kind === "complete") checks.settled.set(name, token);
        report("done");
      } else if (code === errorCodes.lease_lost.number) report("lease_lost");
      else report(code === errorCodes.no_leader.number ? "nothing" : "unknown");
    };
  }
}

/** Reads tasks through random nodes. A read must reflect every write acknowledged before it. */
export class Reader {
  private readonly sim: ClusterSim;
  private readonly random: Stream;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "reader");
  }

  start(): void {
    const { sim, random } = this;
    sim.time.after(random.around(sim.scenario.readEveryMs) * 1000, () => {
      if (sim.over) return;
      const ids = [...sim.checks.created.values()];
      const id = ids.length === 0 ? undefined : random.pick(ids.slice(-30));
      if (id) this.read(id);
      this.start();
    });
  }

  /** Reads the most recently acknowledged tasks from a newly elected leader. */
  elected(node: SimNode): void {
    const { sim, random } = this;
    const { created, settled } = sim.checks;
    const ids = new Set([...[...created.values()].slice(-3), ...[...settled.keys()].slice(-3)]);
    for (const id of ids) this.read(id, node);
    sim.time.after(random.around(5_000), () => {
      for (const id of sim.over ? [] : ids) this.read(id);
    });
    for (const ms of staleReadDelaysMs)
      sim.time.after(ms * 1000, () => this.readFromOldLeaders(node));
  }

  /**
   * Reads through the other nodes that believe they lead a shard. A deposed leader must not serve
   * stale data.
   */
  private readFromOldLeaders(elected: SimNode): void {
    const { sim } = this;
    if (sim.over) return;
    const { created, settled } = sim.checks;
    const ids = [...[...created.values()].slice(-2), ...[...settled.keys()].slice(-2)];
    for (const node of sim.nodes) {
      if (node === elected || !node.shards.some((shard) => shard?.leads)) continue;
      for (const id of ids) this.read(id, node);
    }
  }

  private read(id: string, to?: SimNode): void {
    const { sim } = this;
    const wasSettled = sim.checks.settled.has(id);
    const { nowUs } = sim.time;
    const bytes = Buffer.from(id.replaceAll("-", ""), "hex");
    sendRequest<null>(
      sim,
      (router, done) => {
        router.task("t", bytes, "linearizable").then(
          ({ state, attempts }) => {
            sim.histories.read(id, nowUs, { state, attempts });
            sim.guard(() => {
              must(!wasSettled || state === "completed", "reads are not stale", id, state);
            });
            sim.counts.acknowledged++;
            done(null);
          },
          (error: unknown) => {
            const code = error instanceof QueueError ? error.code : String(error);
            if (code === "not_found") sim.histories.read(id, nowUs, null);
            sim.guard(() => must(code !== "not_found", "reads see acknowledged tasks", id));
            done(null);
          },
        );
      },
      () => undefined,
      to,
    );
  }
}
