/**
 * A client that claims and settles tasks: on time or late, with a current or stale token, twice, or
 * never. Every claim and settle has a unique worker id, which identifies it in the log.
 */
import { errorCodes } from "../../src/common/base/errors.ts";
import { formatTaskId } from "../../src/common/base/task/id.ts";
import type {
  ClaimOutcome,
  Grant,
  SettleBatch,
  SettleResults,
} from "../../src/server/router/router.ts";
import {
  checkGrants,
  checkSettled,
  isRejection,
  isUnknown,
  type SentSettle,
} from "./checkers/responses.ts";
import type { ShardOracle } from "./checkers/shard-oracle.ts";
import type { Environment, Service } from "./environment.ts";
import type { Stream } from "./random.ts";
import { must } from "./violation.ts";

/** A task that a worker has claimed. */
interface LeasedTask {
  readonly tenant: string;
  readonly id: Buffer;
  readonly token: number;
  readonly leaseMs: number;
}

const leases = [300, 800, 2_000, 6_000];
const acts = ["complete", "complete", "complete", "fail", "nack", "abandon", "heartbeat"] as const;

export class Worker {
  private readonly env: Environment;
  private readonly name: string;
  private readonly random: Stream;

  constructor(env: Environment, number: number) {
    this.env = env;
    this.name = `w${number}`;
    this.random = env.stream(`worker ${number}`);
  }

  /** @param hint - name of the preferred service */
  start(hint?: string): void {
    const { env, random } = this;
    const wait = env.draining ? 20 : env.scenario.clientEveryMs;
    env.after(hint ? 1 : random.around(wait), () => this.claim(hint));
  }

  private claim(hint?: string): void {
    const { env, random, name } = this;
    const service = env.service(random, hint);
    if (!service) {
      this.start();
      return;
    }
    const { draining, scenario } = env;
    const leaseMs = draining ? 5_000 : random.pick(leases);
    const workerId = `${name}#${env.nextOp()}`;
    const queues = scenario.queues.filter(() => random.chance(0.6));
    const waitMs = draining ? 0 : random.pick([0, 100, 1_500]);
    const request = env.request(`claim ${workerId}`, service, () => this.start(), waitMs);
    const handle = service.router.claim(
      {
        tenant: random.pick(scenario.tenants),
        queues: draining || queues.length === 0 ? null : queues,
        count: draining ? 50 : random.pick([1, 1, 3, 10]),
        bytesMax: random.pick([100, 4_000, 3_500_000]),
        leaseMs,
        workerId,
        waitMs,
        usesDefaultLease: random.chance(0.2),
      },
      (outcome) => {
        request.respond(
          () => this.record(outcome, service, workerId),
          () => this.claimed(outcome, leaseMs, workerId),
        );
      },
    );
    if (draining || !random.chance(0.1)) return;
    env.after(random.around(100), () => {
      // A withdrawn claim gets no response, and the node requeues its tasks.
      if (request.withdraw() && service.isAlive) handle.cancel();
    });
  }

  private record(outcome: ClaimOutcome, service: Service, workerId: string): void {
    const { env } = this;
    if (outcome.kind === "failed") {
      const { number } = errorCodes[outcome.error.code];
      if (isUnknown(number)) return;
      must(isRejection(number), "a claim fails only with an expected error", outcome.error.code);
      env.rejectedWorkers.add(workerId);
    }
    if (outcome.kind !== "granted") return;
    const { grants } = outcome;
    const tokens = grants.map((grant) => `${grant.leaseToken}x${grant.count}`).join(" ");
    env.trace(`granted ${workerId} ${tokens}`);
    for (const grant of grants) {
      must(
        grant.workerId === workerId,
        "a grant goes to the requesting worker",
        grant.workerId,
        workerId,
      );
      const { shard } = env.oracleOf(grant.ids);
      env.history.tokenSeen(shard, grant.leaseToken, workerId);
    }
    env.acknowledged(service, () => checkGrants(env, grants));
  }

  private claimed(outcome: ClaimOutcome, leaseMs: number, workerId: string): void {
    if (outcome.kind === "granted") this.work(leasedTasks(outcome.grants, leaseMs), workerId);
    const hint = outcome.kind === "failed" ? outcome.error.leader?.leaderId : undefined;
    this.start(hint);
  }

  private work(held: readonly LeasedTask[], claimId: string): void {
    const { env, random } = this;
    if (env.draining) {
      this.settle(
        held.map((task) => this.item(task, "complete")),
        null,
      );
      return;
    }
    if (random.chance(0.1)) return; // the worker crashes and its leases expire
    const late = random.chance(0.12);
    const wait = late ? (held[0]?.leaseMs ?? 0) * 1.2 + 100 : random.around(60);
    env.after(wait, () => {
      // Without a token the worker id identifies the lease. Each claim has at most one such settle,
      // so that the checker finds it in the log.
      const tokenless = !late && random.chance(0.1);
      // `postpone` is logged as its own command. The checker finds that command by the worker's id.
      const isPostponed = random.chance(0.1);
      const items = held.map((task) => {
        const act = isPostponed ? "postpone" : random.pick(acts);
        return this.item(tokenless ? { ...task, token: 0 } : task, act);
      });
      this.settle(items, tokenless ? claimId : null);
      if (random.chance(0.2)) this.resend(items);
    });
  }

  /** Repeats the settles, or completes tasks whose lease was only extended. */
  private resend(items: readonly SentSettle[]): void {
    const more = items
      .filter((item) => item.token > 0)
      .map((item) =>
        item.op === "heartbeat" ? { ...item, op: "complete" as const, ms: 0 } : item,
      );
    if (more.length > 0) this.env.after(this.random.around(400), () => this.settle(more, null));
  }

  private item(task: LeasedTask, op: SentSettle["op"]): SentSettle {
    const { random, env } = this;
    const { tenant, id, token } = task;
    let ms = 0;
    if (op === "nack") ms = random.pick([-1, -1, 0, 60]);
    if (op === "postpone") ms = random.pick([0, 60, 400]);
    if (op === "heartbeat") ms = random.pick([0, 0, 1_000]);
    const text = random.chance(0.5) ? "" : `r${env.nextOp()}`;
    return { tenant, id, token, op, ms, text, isStale: false };
  }

  private settle(
    planned: readonly SentSettle[],
    claimId: string | null,
    retries = 3,
    hint?: string,
  ): void {
    const { env, name, random } = this;
    const service = env.service(random, hint);
    const [first] = planned;
    if (!service || !first) return;
    const workerId = claimId ?? `${name}#${env.nextOp()}`;
    const batch = service.router.settleBatch(first.tenant, workerId);
    const items = planned.map((item) => {
      const returnsTask = item.op === "abandon" || item.op === "postpone";
      const isStale = env.history.willSettle(formatTaskId(item.id), item.token, returnsTask);
      return { ...item, isStale: isStale && env.scenario.isDurable };
    });
    for (const item of items) addTo(batch, item);
    // Retrying is safe because the settle carries the same token.
    const resend = (to?: string) => {
      if (retries === 0 || claimId !== null) return;
      const ms = to ? 1 : random.around(100);
      env.after(ms, () => this.settle(planned, null, retries - 1, to));
    };
    const onLost = () => {
      if (random.chance(0.5)) resend();
    };
    const request = env.request(`settle ${workerId}`, service, onLost);
    batch.send((results) => {
      request.respond(
        () => this.settled(workerId, service, items, results),
        () => {
          const isRejected = results.codes.some((code) => isRejection(code));
          const leader = results.error(0)?.leader?.leaderId;
          if (isRejected) resend(leader);
        },
      );
    });
  }

  private settled(
    workerId: string,
    service: Service,
    items: readonly SentSettle[],
    results: SettleResults,
  ): void {
    const { env } = this;
    env.trace(`settled ${workerId} ${[...results.codes].join(" ")}`);
    must(results.count === items.length, "one result per settle", results.count, items.length);
    // Each shard responds for its own tasks.
    const positions = new Map<ShardOracle, number[]>();
    items.forEach(({ id }, i) => {
      const oracle = env.oracleOf(id);
      const shardPositions = positions.get(oracle) ?? [];
      shardPositions.push(i);
      positions.set(oracle, shardPositions);
    });
    for (const [oracle, shardPositions] of positions) {
      const code = results.codes[shardPositions[0] as number] as number;
      if (isUnknown(code)) continue;
      if (isRejection(code)) env.rejectedWorkers.add(`settle ${oracle.shard} ${workerId}`);
      else {
        env.acknowledged(service, () =>
          checkSettled(env, oracle, workerId, { items, results, positions: shardPositions }),
        );
      }
    }
  }
}

function leasedTasks(grants: readonly Grant[], leaseMs: number): LeasedTask[] {
  const held: LeasedTask[] = [];
  for (const { ids, count, leaseToken, tenant } of grants) {
    for (let i = 0; i < count; i++) {
      const id = Buffer.from(ids.subarray(16 * i, 16 * i + 16));
      held.push({ tenant, id, token: leaseToken, leaseMs });
    }
  }
  return held;
}

function addTo(batch: SettleBatch, { id, token, op, ms, text }: SentSettle): void {
  switch (op) {
    case "complete":
      batch.complete(id, 0, token, text === "" ? null : Buffer.from(text));
      return;
    case "fail":
      batch.fail(id, 0, token, Buffer.from(text), null);
      return;
    case "nack":
      batch.nack(id, 0, token, ms, text);
      return;
    case "postpone":
      batch.postpone(id, 0, token, ms, text);
      return;
    case "abandon":
      batch.abandon(id, 0, token);
      return;
    case "heartbeat":
      batch.heartbeat(id, 0, token, ms);
      return;
  }
}
