/** A harness for waiting claims. The queue state is real, and the test acts as the log. */
import assert from "node:assert/strict";
import { toLogIndex, toShardId } from "../../../../src/common/base/brand.ts";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { blockKeyBytes, createBlockKeySource } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { Applier } from "../../../../src/engine/queue/apply.ts";
import type { ClaimedTasks } from "../../../../src/engine/queue/command.ts";
import type { Command } from "../../../../src/engine/queue/registry.ts";
import type { TaskBlock } from "../../../../src/engine/queue/state/block.ts";
import type { Queue } from "../../../../src/engine/queue/state/queue.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import { grantOf } from "../../../../src/engine/shard/grants.ts";
import type { CommandCallback } from "../../../../src/engine/shard/proposer.ts";
import type { ShardData } from "../../../../src/engine/shard/queries/query.ts";
import type { TenantQueues } from "../../../../src/engine/shard/queries/queue-counts.ts";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { Waiters } from "../../../../src/server/router/claims/waiters.ts";
import type { RemoteShard } from "../../../../src/server/router/remote/remote-shard.ts";
import type {
  ClaimHandle,
  ClaimOutcome,
  ClaimRequest,
  Grant,
} from "../../../../src/server/router/router.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

interface Submitted {
  readonly command: Command;
  readonly sink: CommandCallback;
}

/** The part of a shard that waiting claims use. */
export class HandShard {
  readonly id: number;
  readonly shardCount = 2;
  readonly state = moduleRegistry.createState(true);
  readonly records = {
    tryRead: (run: TaskBlock) => this.state.overlay.get(run.payloadKey) ?? undefined,
  };
  leads = true;
  /** The pending commands, oldest first. */
  readonly onTheWay: Submitted[] = [];
  /** Number of claims forwarded to the leader's node. */
  passedOn = 0;
  private readonly applier = new Applier(this.state, moduleRegistry);
  private readonly keys = createBlockKeySource(Buffer.from([1, 2, 3, 4, 5, 6]));
  private index = 0;

  constructor(id: number) {
    this.id = toShardId(id);
  }

  tenant(name: string): TenantQueues | undefined {
    return this.state.tenants.get(name);
  }

  queues(): Iterable<Queue> {
    return this.state.queues.values();
  }

  grant(claimed: ClaimedTasks, workerId: string): ReturnType<typeof grantOf> {
    return grantOf(this as unknown as ShardData, claimed, workerId);
  }

  submit(command: Command, _bulkBytes: number, sink: CommandCallback): void {
    this.onTheWay.push({ command, sink });
  }

  apply(command: Command) {
    for (
      let needs = this.applier.prefetch(command);
      needs;
      needs = this.applier.prefetch(command)
    ) {
      // There is no store, so a block that is not in memory does not exist.
      for (const need of needs)
        if (need.kind === "block") this.state.provideBlock(need.key, undefined);
    }
    return this.applier.apply(command, toLogIndex(++this.index), 0);
  }

  /**
   * Creates ready tasks and returns their queue.
   * @param taskKey - the tasks' key in the round robin
   */
  create(name: string, count: number, priority = 0, taskKey = ""): Queue {
    const key = Buffer.alloc(blockKeyBytes);
    this.keys.next(1000 + this.index, key, 0);
    const out = new ByteWriter(64);
    const metadata = encodeMetadata({ fairnessKey: taskKey });
    const task = { maxAttempts: 5, delayMs: 0, runAtMs: 0, metadata };
    for (let i = 0; i < count; i++) encodeTaskRecord(out, task, Buffer.from("1"), 0, 1);
    const records = out.finish();
    const tasks = { tenant: "t", queue: name, priority, count, records };
    this.apply({
      kind: "create",
      tenant: "t",
      count,
      groups: [{ ...tasks, key, isRepeatable: false }],
    });
    return this.state.findQueue("t", name) as Queue;
  }

  /** Applies the oldest command and calls back. */
  answer(): void {
    const { command, sink } = this.take();
    sink.done(this.apply(command));
  }

  reject(error: QueueError): void {
    this.take().sink.failed(error);
  }

  private take(): Submitted {
    const first = this.onTheWay.shift();
    assert.ok(first, "a command is on its way");
    return first;
  }

  /** The only cast of this harness: waiting claims use no other part of a shard. */
  get asShard(): Shard {
    return this as unknown as Shard;
  }
}

export interface Claim {
  readonly handle: ClaimHandle;
  /** The claim's outcome, set once. */
  outcome: ClaimOutcome | null;
}

export class WaitersHarness {
  readonly effects = new ManualEffects();
  readonly shards = [new HandShard(0), new HandShard(1)] as const;
  readonly released: Grant[] = [];
  /** Whether claims are also forwarded to leaders on other nodes. */
  passesOn = false;
  /** How long the process had run when the test began. */
  uptimeMs = 0;
  readonly waiters = new Waiters({
    timers: this.effects.timers,
    traces: null,
    metrics: { tasks: { add: () => undefined }, seconds: { observe: () => undefined } },
    nowMs: () => this.effects.nowMs + this.uptimeMs,
    wallMs: () => this.effects.nowMs,
    sources: () =>
      this.shards.filter(({ leads }) => leads || this.passesOn).map(({ asShard }) => asShard),
    serves: ({ leads }) => leads || this.passesOn,
    notLeader: () =>
      this.passesOn || this.shards.some(({ leads }) => leads)
        ? null
        : new QueueError("no_leader", "this node leads no shard"),
    remoteWork: () => null,
    reportSurplus: () => undefined,
    remote: (source) => (this.passesOn ? this.remote(source.id) : null),
    hasLimits: () => true,
    release: (grants) => this.released.push(...grants),
  });

  /** A remote leader that never responds. */
  private remote(shard: number): RemoteShard {
    const claim = () => {
      (this.shards[shard] as HandShard).passedOn++;
    };
    return { claim } as unknown as RemoteShard;
  }

  claim(request: Partial<ClaimRequest> = {}): Claim {
    const claim: { handle: ClaimHandle; outcome: ClaimOutcome | null } = {
      handle: { cancel: () => undefined },
      outcome: null,
    };
    let isInside = true;
    const whole = { tenant: "t", queues: ["q"], count: 1, bytesMax: 1e6, leaseMs: 60_000 };
    claim.handle = this.waiters.claim(
      { ...whole, workerId: "w", waitMs: 10_000, ...request },
      (outcome) => {
        assert.ok(!isInside, "never inside of the call");
        assert.equal(claim.outcome, null, "once");
        claim.outcome = outcome;
      },
    );
    isInside = false;
    return claim;
  }

  /** Adds tasks and notifies the waiting claims, as a shard does. */
  add(shard: 0 | 1, name: string, count: number, priority = 0): void {
    const queue = this.shards[shard].create(name, count, priority);
    this.waiters.wake(this.shards[shard].asShard, queue);
  }

  soon(): Promise<void> {
    return new Promise((resolve) => setImmediate(resolve));
  }
}
