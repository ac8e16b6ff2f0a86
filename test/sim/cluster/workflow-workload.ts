/**
 * Workflow workload. Despite leader, network and disk faults, no task is delivered before its
 * dependencies have finished, no settled task is redelivered, and no task is skipped.
 */
import { errorCodes, QueueError } from "../../../src/common/base/errors.ts";
import { decodeMetadata, encodeMetadata } from "../../../src/common/base/task/metadata.ts";
import {
  type NewWorkflow,
  WorkflowService,
} from "../../../src/server/features/workflows/service.ts";
import type { Grant } from "../../../src/server/router/router.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";

const tenant = "flows";
const queue = "steps";
const payload = Buffer.from("1");
const leaseMs = 2_000;

interface Step {
  readonly name: string;
  readonly after: readonly { readonly step: Step; readonly onFailure: "cancel" | "run" }[];
  /** Whether the worker fails the step. */
  readonly fails: boolean;
  /** Whether the step never starts because a dependency fails. */
  readonly isCanceled: boolean;
  /** Whether a settle was sent, after which the step may have finished. */
  isSettleSent: boolean;
  /** Lease token of the acknowledged settle; Infinity if there is none. */
  settledToken: number;
}

interface LeasedStep {
  readonly step: Step;
  /** 16 bytes. */
  readonly id: Buffer;
  readonly token: number;
}

export class WorkflowWorkload {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  /** Workflows that may exist, by key. */
  private readonly flows = new Map<string, ReadonlyMap<string, Step>>();
  /** Keys of the acknowledged workflows. */
  private readonly created = new Set<string>();
  private isCreating = false;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "flows");
  }

  start(): void {
    this.after(1, () => this.produce());
    for (let i = 0; i < 2; i++) this.work(`flows ${i}`);
  }

  private after(ms: number, callback: () => void): void {
    this.sim.time.after(ms * 1000, () => {
      if (!this.sim.over) this.sim.guard(callback);
    });
  }

  private produce(): void {
    if (this.sim.draining) return;
    const key = `flow-${this.flows.size}`;
    const steps = this.draw();
    this.flows.set(key, new Map(steps.map((step) => [step.name, step])));
    const tasks = steps.map(({ name, after }) => ({
      name,
      queue,
      priority: 0,
      delayMs: 0,
      after: after.map(({ step, onFailure }) => ({ name: step.name, onFailure })),
      maxAttempts: 1000,
      metadata: encodeMetadata({ workflowId: key, workflowTask: name }) as Buffer,
      payload: { bytes: payload, from: 0, to: payload.length },
    }));
    this.isCreating = true;
    this.create({ key, options: { withinMs: 0, keepMs: 0 }, tasks });
  }

  private draw(): readonly Step[] {
    const { random } = this;
    const steps: Step[] = [];
    for (let i = random.between(2, 7); i > 0; i--) {
      const before = steps.filter(() => random.chance(0.4));
      const after = before.map((step) => {
        return { step, onFailure: random.pick(["cancel", "run"] as const) };
      });
      const isCanceled = after.some((edge) => {
        return edge.onFailure === "cancel" && (edge.step.fails || edge.step.isCanceled);
      });
      const fails = random.chance(0.1);
      steps.push({
        name: `s${i}`,
        after,
        fails,
        isCanceled,
        isSettleSent: false,
        settledToken: Number.POSITIVE_INFINITY,
      });
    }
    return steps;
  }

  /** Retries until the workflow is created. The key makes this idempotent. */
  private create(flow: NewWorkflow): void {
    sendRequest<"created" | "rejected" | "unknown">(
      this.sim,
      (router, done) => {
        const service = new WorkflowService(new ShardClient(router));
        service.create(tenant, flow).then(
          () => done("created"),
          (error: unknown) => {
            if (!(error instanceof QueueError)) this.sim.fail(error);
            else done("unknown");
          },
        );
      },
      (outcome) => {
        if (outcome === "created") this.created.add(flow.key);
        if (outcome === "created" || (outcome === "rejected" && this.sim.draining)) {
          this.isCreating = false;
          const meanMs = 100 + 5 * this.sim.scenario.clientEveryMs;
          this.after(this.random.around(meanMs), () => this.produce());
        } else this.after(100, () => this.create(flow));
      },
    );
  }

  private work(worker: string): void {
    sendRequest<readonly LeasedStep[]>(
      this.sim,
      (router, done) => {
        const request = { tenant, queues: null, bytesMax: 1_000_000, workerId: worker };
        const waitMs = this.sim.scenario.claimWaitMs;
        router.claim({ ...request, count: 4, leaseMs, waitMs }, (outcome) => {
          const grants = outcome.kind === "granted" ? outcome.grants : [];
          done(grants.flatMap((grant) => this.take(grant)));
        });
      },
      (held) => {
        // The worker crashes and its leases expire.
        const isLost = !this.sim.draining && this.random.chance(0.1);
        if (!held || held.length === 0 || isLost) this.after(20, () => this.work(worker));
        else this.after(this.random.around(40), () => this.settle(worker, held));
      },
    );
  }

  private take({ ids, count, leaseToken: token, metadata }: Grant): LeasedStep[] {
    return Array.from({ length: count }, (_, i) => {
      const { workflowId: workflow = "", workflowTask: name = "" } = decodeMetadata(
        metadata?.[i] ?? Buffer.alloc(6),
      );
      const step = this.flows.get(workflow)?.get(name);
      must(step !== undefined, "a workflow task identifies its step", workflow, name);
      // The response to an older claim may arrive late, through a node that was paused.
      must(token < step.settledToken, "a settled step is not redelivered", workflow, name);
      must(!step.isCanceled, "dependents of a failed step do not start", workflow, name);
      const early = step.after.find((edge) => !edge.step.isSettleSent && !edge.step.isCanceled);
      must(!early, "a step waits for its dependencies", workflow, name, early?.step.name);
      return { step, id: Buffer.from(ids.subarray(16 * i, 16 * i + 16)), token };
    });
  }

  /** Retries until every task is settled or its lease is lost. */
  private settle(worker: string, held: readonly LeasedStep[]): void {
    sendRequest<boolean>(
      this.sim,
      (router, done) => {
        const batch = router.settleBatch(tenant, worker);
        for (const { step, id, token } of held) {
          step.isSettleSent = true;
          if (step.fails) batch.fail(id, 0, token, payload, null);
          else batch.complete(id, 0, token, null);
        }
        batch.send(({ codes }) => {
          for (const [i, { step, token }] of held.entries()) {
            if (codes[i] === 0) step.settledToken = token;
          }
          const lost = errorCodes.lease_lost.number;
          done(held.every((_, i) => codes[i] === 0 || codes[i] === lost));
        });
      },
      (isOver) => {
        if (isOver) this.after(20, () => this.work(worker));
        else this.after(this.random.around(50), () => this.settle(worker, held));
      },
    );
  }

  /** Whether the queue is empty on every shard. */
  get isDone(): boolean {
    if (this.isCreating) return false;
    return this.sim.shardIds.every((shard) => {
      const state = this.sim.leaderOf(shard)?.shards[shard]?.state;
      const found = state?.findQueue(tenant, queue);
      return state && (!found || found.readyTotal + found.delayed + found.leased === 0);
    });
  }

  /** Checks that no step was skipped. Call after the drain phase. */
  check(): void {
    for (const key of this.created) {
      for (const { name, isCanceled, isSettleSent } of this.flows.get(key)?.values() ?? []) {
        must(isCanceled || isSettleSent, "every step eventually runs", key, name);
      }
    }
  }
}
