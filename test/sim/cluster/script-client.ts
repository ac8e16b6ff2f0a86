/**
 * A client that runs a short script repeatedly, one request at a time, and retries each request
 * until it succeeds. An attempt that timed out may still take effect at any later time, so a script
 * checks only what such an attempt cannot change. Scripts check only safety: the end of the run may
 * stop them at any step.
 */
import type { ShardId } from "../../../src/common/base/brand.ts";
import { codeOfNumber, QueueError } from "../../../src/common/base/errors.ts";
import {
  type BlockKeySource,
  blockKeyBytes,
  createBlockKeySource,
  writeTaskId,
} from "../../../src/common/base/task/id.ts";
import type { Command, CommandResult } from "../../../src/engine/queue/registry.ts";
import type { Shard } from "../../../src/engine/shard/shard-port.ts";
import type { CreateResults, TaskView } from "../../../src/server/router/router.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { locateTask } from "../../../src/server/router/task-reads.ts";
import type { ProcessTime, VirtualTime } from "../clock.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";

/** Errors that no fault explains: scripts send valid requests about acknowledged tasks. */
const unexpectedCodes: ReadonlySet<string> = new Set([
  "not_found",
  "invalid_argument",
  "idempotency_conflict",
]);
const payload = Buffer.from("1");

/** null if the attempt failed or timed out. */
export type Attempt<T> = { readonly value: T } | null;

/** The simulated cluster that a script runs in. */
export interface ScriptWorld {
  readonly time: VirtualTime;
  readonly shardIds: readonly ShardId[];
  readonly nodes: readonly {
    readonly router: ShardRouter | null;
    readonly proc: ProcessTime;
    /** By shard id. */
    readonly shards: readonly (Shard | null | undefined)[];
  }[];
  /** What scripts wait for, and must happen once the faults have ended. */
  readonly expectations: Set<string>;
  /** The pause before a request is repeated, in ms. */
  readonly retryMs: number;
  /** Whether no further round starts. */
  readonly draining: boolean;
  /** Sends a request to a random node. */
  attempt<T>(send: (router: ShardRouter) => Promise<Attempt<T>>): Promise<Attempt<T>>;
  untilNextRound(client: ScriptClient): Promise<void>;
  sleep(ms: number): Promise<void>;
  trace(line: string): void;
  fail(error: unknown): void;
}

export class ScriptClient {
  readonly sim: ScriptWorld;
  readonly tenant: string;
  readonly random: Stream;
  /** Number of attempts that failed or timed out. */
  failedAttempts = 0;
  private readonly blockKeys: BlockKeySource;

  constructor(sim: ScriptWorld, seed: number, tenant: string) {
    this.sim = sim;
    this.tenant = tenant;
    this.random = new Stream(seed, tenant);
    this.blockKeys = createBlockKeySource(this.random.source);
  }

  /** Runs rounds until the fault phase ends, and at least one. */
  async repeat(runRound: (round: number) => Promise<void>): Promise<void> {
    const { sim } = this;
    for (let round = 0; round === 0 || !sim.draining; round++) {
      await runRound(round);
      sim.trace(`${this.tenant}: round ${round} is checked`);
      await sim.untilNextRound(this);
    }
  }

  /** Retries a request on random nodes until it succeeds. Never resolves once the run is over. */
  async call<T>(send: (router: ShardRouter) => Promise<T>): Promise<T> {
    for (;;) {
      const attempt = await this.sim.attempt((router) => this.tryOnce(router, send));
      if (attempt) return attempt.value;
      this.failedAttempts++;
      await this.sim.sleep(this.sim.retryMs);
    }
  }

  private async tryOnce<T>(router: ShardRouter, send: (router: ShardRouter) => Promise<T>) {
    const { sim } = this;
    const startedAt = this.failedAttempts;
    try {
      return { value: await send(router) };
    } catch (error) {
      sim.trace(`${this.tenant}: ${error instanceof QueueError ? error.code : "error"}`);
      // The script has moved on from this attempt, and may have purged the task since.
      const isLate = this.failedAttempts > startedAt;
      if (!(error instanceof QueueError) || (unexpectedCodes.has(error.code) && !isLate))
        sim.fail(error);
      return null;
    }
  }

  submit(shard: number, command: Command): Promise<CommandResult> {
    return this.call(({ routes }) => {
      return new Promise((done, failed) => {
        routes.target(shard, true).submit(command, 100, { done, failed });
      });
    });
  }

  newBlockId(shard: number): Buffer {
    const [key, id] = [Buffer.alloc(16), Buffer.alloc(16)];
    this.blockKeys.next(Math.floor(this.sim.time.nowUs / 1000), key, 0);
    writeTaskId(key.subarray(0, blockKeyBytes), 0, shard, this.sim.shardIds.length, id);
    return id;
  }

  /** Creates one task for each element of `allMetadata`. @returns their ids */
  createBlock(
    runId: Buffer,
    queue: string,
    allMetadata: readonly (Buffer | null)[],
  ): Promise<Buffer[]> {
    const task = {
      queue,
      priority: 0,
      maxAttempts: 1,
      delayMs: 0,
      runAtMs: 0,
      idempotencyKey: null,
    };
    return this.call(async (router) => {
      const batch = router.createBatch(this.tenant);
      for (const metadata of allMetadata)
        batch.add({ ...task, metadata }, payload, 0, payload.length);
      const { codes, ids } = await new Promise<CreateResults>((done) => batch.send(runId, done));
      const code = codeOfNumber(codes[0] as number);
      if (code) throw new QueueError(code, "failed to create a block");
      return allMetadata.map((_, i) => Buffer.from(ids.subarray(16 * i, 16 * i + 16)));
    });
  }

  read(id: Buffer): Promise<TaskView> {
    return this.call((router) => router.task(this.tenant, id, "linearizable"));
  }

  /** @returns the canceled task */
  async cancel(id: Buffer): Promise<TaskView> {
    const { shard, blockKey, offset } = locateTask(id, this.sim.shardIds.length);
    await this.submit(shard, { kind: "cancel", tenant: this.tenant, blockKey, offset });
    const task = await this.read(id);
    must(task.state === "canceled", "a canceled task has the state canceled", task.id, task.state);
    return task;
  }
}
