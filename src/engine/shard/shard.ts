/**
 * A running replica of one Raft group, and the only place where the pure parts meet I/O. The
 * pipeline is the same for one voter and for several: propose → persist and send → commit → apply →
 * respond.
 *
 * States: opened → running → closed. A running shard serves while it is the leader and has applied
 * an entry of its term. A fatal error closes it immediately, and nothing more is acknowledged.
 */

import type { ShardId } from "../../common/base/brand.ts";
import { defaultBudget, type ShardBudget } from "../../common/base/constants/budget.ts";
import { constants } from "../../common/base/constants/index.ts";
import { defaultTenantQuotas, type TenantQuotas } from "../../common/base/constants/tenancy.ts";
import { QueueError } from "../../common/base/errors.ts";
import { finishSlices, type Slices } from "../../common/base/fair-scheduler.ts";
import { createBlockKeySource } from "../../common/base/task/id.ts";
import { EntryWriter } from "../queue/command-codec.ts";
import { hasBacklog } from "../queue/commands/claim.ts";
import { isClosed } from "../queue/commands/closed-queues.ts";
import { equalSettings } from "../queue/commands/settings.ts";
import { anchorTerm } from "../queue/commands/time-anchor.ts";
import type { StoreReader } from "../queue/footprint.ts";
import type { Command } from "../queue/registry.ts";
import { col, taskState } from "../queue/state/block.ts";
import type { State } from "../queue/state/state.ts";
import { NO_ONE, type SoftState, type StorageApplyMessage } from "../raft/types.ts";
import type { Kv } from "../storage/kv.ts";
import { EntryApplier } from "./applier.ts";
import { BacklogReader } from "./backlog-reader.ts";
import type { AppliedPoint } from "./checkpoint.ts";
import { Checkpointer } from "./checkpointer.ts";
import { EventBuffer } from "./event-buffer.ts";
import { FeatureLevelManager } from "./feature-level-manager.ts";
import { grantOf } from "./grants.ts";
import { LeaderJobScheduler } from "./job-scheduler.ts";
import { LeaderClock } from "./leader-clock.ts";
import { pendingTasks } from "./pending-tasks.ts";
import { defaultReadAhead } from "./prefetch.ts";
import { Proposals } from "./proposals.ts";
import {
  type CommandCallback,
  type CreateDraft,
  noopCallback,
  type ProposedEntry,
  Proposer,
} from "./proposer.ts";
import { runQuery, type ShardData, type ShardReads } from "./queries/query.ts";
import { type QueueState, readOldestReady, type TenantQueues } from "./queries/queue-counts.ts";
import { findBlock, queueOfBlock, readTask, type TaskRead } from "./queries/task-reads.ts";
import { RecordReader } from "./record-reader.ts";
import { putCleanMark, type RecoveredShard, recoverShard } from "./recovery.ts";
import { AppendWriter } from "./replication/append-writer.ts";
import { Consensus } from "./replication/consensus.ts";
import { FenceWriter } from "./replication/fence-writer.ts";
import type { LogStore } from "./replication/log-store.ts";
import { createShardRaft } from "./replication/raft-loop.ts";
import { Ticker } from "./replication/ticker.ts";
import type {
  Shard,
  ShardDeps,
  ShardGroup,
  ShardListener,
  ShardOptions,
  ShardStats,
} from "./shard-port.ts";
import { Timekeeper } from "./timekeeper.ts";
import { TokenGuard } from "./token-guard.ts";
import { WallClocks } from "./wall-clocks.ts";

export class LiveShard implements Shard, ShardData {
  readonly id: ShardId;
  readonly shardCount: number;
  readonly state: State;
  readonly kv: Kv;
  readonly records: RecordReader;
  private readonly backlog: BacklogReader;
  private readonly budget: ShardBudget;
  private readonly deps: ShardDeps;
  private readonly options: ShardOptions;
  private readonly log: LogStore;
  private readonly applier: EntryApplier;
  private readonly proposer: Proposer;
  private readonly leaderClock: LeaderClock;
  private readonly timekeeper: Timekeeper;
  private readonly checkpointer: Checkpointer;
  private readonly writer: AppendWriter;
  private readonly jobs: LeaderJobScheduler;
  private readonly levels: FeatureLevelManager;
  readonly consensus: Consensus;
  readonly reads: ShardReads;
  private listener: ShardListener | null = null;
  private readonly proposals = new Proposals();
  private flushScheduled = false;
  private isPolling = false;
  private proposedMs = 0;
  private readonly fence: FenceWriter;
  private readonly tokens: TokenGuard;
  private serving = false;
  private isSuspended = false;
  private closed = false;
  private readonly events = new EventBuffer(this);

  /** @throws StorageError io; corrupt if the log has a gap or lost its tail */
  static async open(deps: ShardDeps, options: ShardOptions): Promise<LiveShard> {
    const { kv, vote, fence } = deps;
    return new LiveShard(
      deps,
      options,
      await recoverShard(kv, vote, fence, deps.registry, options),
    );
  }

  private constructor(deps: ShardDeps, options: ShardOptions, recovered: RecoveredShard) {
    const { state, log, applied } = recovered;
    this.id = options.shard;
    this.shardCount = options.shardCount;
    this.deps = deps;
    this.options = options;
    this.budget = options.budget ?? defaultBudget.shard;
    this.state = state;
    this.kv = deps.kv;
    this.log = log;
    log.cacheBytes = this.budget.logCacheBytes;
    state.windows.rowsMax = this.budget.windowRows;
    this.records = new RecordReader(state, deps.kv, this.budget.payloadCacheBytes);
    this.proposer = new Proposer(
      deps.registry,
      createBlockKeySource(deps.random),
      () => this.serving,
      this.proposerQuotas(),
    );
    const estimateMs = Math.max(state.counters.timeMs, deps.clock.wallMs() - state.wall.offsetMs);
    this.leaderClock = new LeaderClock(deps.clock, estimateMs);
    const clocks = new WallClocks(deps.clock, options.storeId, deps.joinerClocks);
    this.timekeeper = this.createTimekeeper(clocks);
    state.events = this.events;
    this.backlog = new BacklogReader(this, options.readAhead ?? defaultReadAhead);
    this.applier = this.createApplier(applied);
    this.checkpointer = this.createCheckpointer();
    this.writer = this.createWriter();
    const { fence, clock, timers, random: source, link = null } = deps;
    this.fence = new FenceWriter({ fence, clock, timers, fatal: (error) => this.fail(error) });
    this.jobs = this.createJobScheduler();
    this.consensus = new Consensus(
      {
        log,
        link,
        timers,
        ticker: deps.ticker ?? new Ticker(timers, options.tickMs),
        random: source,
        clock: this.leaderClock,
        clocks,
        logger: deps.logger,
        raft: createShardRaft(deps, options, recovered),
        appliedIndex: () => this.applier.applied.index,
        isServing: () => this.serving && !this.closed,
        isIdle: () => this.serving && this.isIdle,
        hasFollowUps: () => this.state.pendingFollowUps.size > 0,
        writer: this.writer,
        apply: (message) => this.apply(message),
        roleChanged: (soft) => this.roleChanged(soft),
        sendSnapshot: (to) => deps.sendSnapshot?.(to) ?? false,
        monotonicMs: () => clock.monotonicMs(),
        onTick: () => this.onTick(),
        fail: (error) => this.fail(error),
        membersChanged: () => {
          this.checkpointer.request();
          deps.membersChanged?.();
          this.listener?.members?.(this);
        },
      },
      options,
    );
    this.tokens = this.createTokenGuard(recovered.wasUnclean);
    this.reads = {
      id: this.id,
      barrier: () => this.readBarrier(),
      query: (query, args) => runQuery(this, query, args).catch(this.readFailed),
    };
    this.levels = this.createLevelManager(deps);
  }

  private onTick(): void {
    if (!this.proposer.isEmpty) this.scheduleFlush();
    this.levels.tick();
    this.followSuspension();
    if (this.serving) this.timekeeper.tick();
  }

  async inSlices<Result>(tenant: string, slices: Slices<Result>): Promise<Result> {
    return this.listener?.inSlices?.(tenant, slices) ?? finishSlices(slices);
  }

  private proposerQuotas(): TenantQuotas {
    const { tenants = defaultTenantQuotas } = this.options;
    return {
      ...tenants,
      waitingBytes: Math.min(tenants.waitingBytes, this.budget.proposerBytes),
      waitingCommands: Math.min(tenants.waitingCommands, this.budget.proposerCommands),
    };
  }

  private createJobScheduler(): LeaderJobScheduler {
    const { registry, timers, calendar, isOffline } = this.deps;
    return new LeaderJobScheduler({
      registry,
      state: this.state,
      timers,
      clock: this.leaderClock,
      wall: this.timekeeper,
      calendar,
      poolBytes: this.budget.poolBytes,
      checksJobs: this.options.checksJobs,
      isServing: () => this.serving && !this.closed && !isOffline,
      openTicket: () => this.listener?.openTicket?.(this),
      submit: (command, callback) => this.submit(command, 0, callback),
    });
  }

  private createTimekeeper(clocks: WallClocks): Timekeeper {
    const { clock, logger, latestQueueMs, isOffline = false } = this.deps;
    return new Timekeeper({
      state: this.state,
      clock,
      leaderClock: this.leaderClock,
      clocks,
      logger: logger.child({ shard: this.id }),
      voters: () => this.consensus.raft.membership.voters,
      latestQueueMs,
      isOffline,
      waitMs: this.options.tickMs * this.options.electionTicks,
      propose: (command, callback) => this.proposeInternal(command, callback),
    });
  }

  private createTokenGuard(wasUnclean: boolean): TokenGuard {
    const mayHaveLostTail = wasUnclean && this.options.durability.kind === "interval";
    return new TokenGuard(mayHaveLostTail, {
      propose: (command, callback) => this.proposeInternal(command, callback),
      saved: () => this.writer.drain(),
      ready: () => this.startServing(),
      fatal: (error) => this.fail(error),
    });
  }

  get group(): ShardGroup {
    return this.consensus;
  }

  upgradeError(command: Command): QueueError | null {
    return this.levels.rejection(command);
  }

  get heldBackBy(): readonly string[] {
    return this.levels.heldBackBy;
  }

  private createLevelManager({ logger, levels: source }: ShardDeps): FeatureLevelManager {
    const { state, consensus } = this;
    return new FeatureLevelManager({
      registry: this.deps.registry,
      state,
      source,
      raft: consensus.raft,
      logger: logger.child({ shard: this.id }),
      isStable: () => this.serving && !consensus.membership.isBusy(),
      propose: (command, callback) => this.proposeInternal(command, callback),
      raised: (level) => {
        this.deps.recordLevel?.(level);
        this.checkpointer.request();
      },
    });
  }

  private createApplier(applied: AppliedPoint): EntryApplier {
    const { state, kv, deps, options } = this;
    return new EntryApplier(
      {
        registry: this.deps.registry,
        state,
        kv,
        clock: deps.clock,
        timers: deps.timers,
        readAhead: options.readAhead ?? defaultReadAhead,
        takeCallbacks: (entry) => this.proposals.take(entry),
        levelRaised: (level) => this.levels.raised(level),
        confChange: (entry) => this.consensus.changeMembership(entry),
        checkpoints: () => this.checkpointer,
        // A tenant with only elections or ownership groups has no queues.
        isShared: () => state.tenants.size > 1 || this.proposer.isShared,
        charge: (command, ms) => {
          this.proposer.recordApplyTime(command, ms);
          this.listener?.shares?.charge("tenant" in command ? command.tenant : "", ms);
        },
        announce: () => {
          if (!this.closed) this.events.flush(this.listener);
        },
        onSliceEnd: () => this.onSliceEnd(),
        fatal: (error) => this.fail(error),
      },
      applied,
    );
  }

  private createCheckpointer(): Checkpointer {
    const { state, deps, options } = this;
    return new Checkpointer({
      state,
      clock: deps.clock,
      timers: deps.timers,
      payloads: this.records.cache,
      budget: this.budget,
      boundary: () => (this.applier.isBetweenEntries ? this.applier.applied : null),
      compactLog: (batch, applied) => {
        const { logKeepBytes: keep = this.budget.logKeepBytes } = options;
        this.log.compact(
          batch,
          applied,
          this.consensus.neededFrom(),
          this.consensus.retainedBytes(keep),
        );
      },
      retainedLog: () => {
        if (!this.log.retainsSaved) return "none";
        return this.consensus.neededFrom() > this.log.firstIndex() ? "unneeded" : "needed";
      },
      saved: () => this.log.checkpointSaved(),
      resume: () => {
        this.applier.resume();
        if (!this.proposer.isEmpty) this.scheduleFlush();
      },
      write: (fill, done) => this.writer.writeCheckpoint(fill, done),
    });
  }

  private createWriter(): AppendWriter {
    const { log, deps, options } = this;
    return new AppendWriter({
      log,
      commit: deps.commit,
      vote: deps.vote,
      timers: deps.timers,
      durability: log.isShared(options.storeId) ? { kind: "always" } : options.durability,
      awaitsCheckpoint: () => this.checkpointer.isOverfull,
      deliver: (responses, last) => {
        if (this.closed) return;
        if (last) this.fence.synced(last);
        for (const response of responses) this.consensus.loop.deliver(response);
      },
      delivered: () => {
        this.consensus.loop.pump();
        if (!this.writer.isWriting) this.flush();
      },
      fatal: (error) => this.fail(error),
    });
  }

  /** Starts ticking. A single voter elects itself immediately. */
  start(listener: ShardListener): void {
    this.listener = listener;
    this.checkpointer.poll();
    this.consensus.start();
  }

  /** Whether this replica is the leader and is serving. */
  get leads(): boolean {
    return this.serving;
  }

  /** Whether no submitted command is pending. */
  get isIdle(): boolean {
    return this.closed || (this.proposer.isEmpty && this.proposals.size === 0);
  }

  get nextJobMs(): number {
    return this.jobs.nextJobMs;
  }

  /** Returns the current leader time. */
  now(): number {
    return this.leaderClock.now();
  }

  wallMs(): number {
    return this.timekeeper.wallMs();
  }

  stats(): ShardStats {
    const { overlay, counters, dirtyBlocks, blockBytes, blocks, activities } = this.state;
    const { role, term, commitIndex: commit, lastIndex } = this.consensus.raft;
    return {
      role,
      term,
      commit,
      lastIndex,
      featureLevel: counters.featureLevel,
      applied: this.applier.applied.index,
      overlayOps: overlay.ops + overlay.frozenOps + dirtyBlocks.length,
      overlayBytes: this.checkpointer.unsavedBytes,
      blockBytes,
      blocks: blocks.size,
      activities,
    };
  }

  /**
   * Returns whether the tenant may queue `bytes` more; if not, the caller responds `overloaded`.
   */
  hasCapacity(tenant: string, bytes: number): boolean {
    return this.proposer.hasCapacity(tenant, bytes);
  }

  overloadReason(tenant: string, bytes: number): string {
    return this.proposer.whyFull(tenant, bytes);
  }

  /**
   * Queues a command; the callback runs when it is applied. `bulkBytes` is the size of its body.
   */
  submit(command: Command, bulkBytes: number, callback: CommandCallback, isLast = false): void {
    const rejection = this.upgradeError(command);
    if (rejection) {
      this.deps.timers.soon(() => callback.failed(rejection));
      return;
    }
    const logged = this.deps.registry.stamp(command, this.timekeeper);
    if (logged.kind === "claim" && !isLast && hasBacklog(this.state, logged)) {
      this.proposer.addBeforeSettles(logged, bulkBytes, callback);
    } else this.proposer.add(logged, bulkBytes, callback, isLast);
    // With `isLast`, the command's entry is already being built.
    if (!isLast) this.scheduleFlush();
  }

  create(draft: CreateDraft): void {
    this.proposer.addCreate(draft);
    this.scheduleFlush();
  }

  readonly grant: Shard["grant"] = (claimed, workerId) =>
    grantOf(this, claimed, workerId, this.deps.hooks);

  // Reads of the applied state

  readonly store: StoreReader = {
    block: (key) => (this.closed ? null : findBlock(this, key)),
    row: (key) => (this.closed ? null : (this.state.readRow(key) ?? null)),
  };

  tenant(name: string): TenantQueues | undefined {
    return this.state.tenants.get(name);
  }

  queues(): Iterable<QueueState> {
    return this.state.queues.values();
  }

  whenApplied(index: number, callback: () => void): void {
    this.consensus.reads.whenApplied(index, callback);
  }

  isClosed(tenant: string, queue: string): boolean {
    return isClosed(this.state, tenant, queue);
  }

  queueOf(tenant: string, blockKey: string): string | null {
    // While a snapshot replaces this replica, its store is closed and it knows no block.
    return this.closed ? null : queueOfBlock(this, tenant, blockKey);
  }

  hasKeyedTask(id: Uint8Array): boolean {
    return !this.closed && this.state.ids.find(id, 0);
  }

  isLeased(blockKey: string, offset: number, token: number): boolean {
    const block = this.closed ? null : findBlock(this, blockKey);
    if (block?.get(col.STATE, offset) !== taskState.leased) return false;
    return block.get(col.TOKEN, offset) === token;
  }

  readTask(tenant: string, blockKey: string, offset: number): Promise<TaskRead | null> {
    return readTask(this, tenant, { blockKey, offset }).catch(this.readFailed);
  }

  readOldestReady(queue: QueueState): Promise<number> {
    return readOldestReady(this, queue).catch(this.readFailed);
  }

  /** A snapshot closes the store under the reads in progress, some time before its successor opens. */
  private readonly readFailed = (error: unknown): never => {
    if (!this.closed) throw error;
    throw new QueueError("no_leader", "the replica is restarting", { retryAfterSeconds: 1 });
  };

  /**
   * Batches the commands that arrive in one event-loop iteration, or during a write, into an entry.
   */
  private scheduleFlush(): void {
    if (this.flushScheduled || this.writer.isWriting || this.closed) return;
    this.flushScheduled = true;
    this.deps.timers.soon(() => {
      this.flushScheduled = false;
      if (!this.writer.isWriting) this.flush();
    });
  }

  private flush(): void {
    // The last full tick may be two seconds ago.
    if (this.consensus.isQuiescent) this.followSuspension();
    if (this.proposer.isEmpty || !this.serving || this.closed) return;
    // During a leadership transfer, commands wait: they are proposed if it fails, else rerouted.
    if (this.consensus.raft.transferee !== NO_ONE) return;
    // The end of the checkpoint flushes again.
    if (this.checkpointer.isOverfull) return;
    // Keep the backlog in the proposer, which is fair to tenants, and not in the log, which is
    // FIFO.
    if (this.proposals.weight > this.proposer.weightMax) return;
    if (this.isReplicating()) {
      this.flushLater();
      return;
    }
    const now = this.leaderClock.now();
    this.proposer.pause(this.listener?.shares);
    this.listener?.beforeEntry?.(this, (isWanted) =>
      pendingTasks(this.proposer.waitingWork(isWanted), this.state, now),
    );
    const proposal = this.proposer.take(now);
    if (proposal) this.propose(proposal);
    else this.flushLater();
  }

  /** Returns whether the last entry is likely to commit soon, so that the next one can still grow. */
  private isReplicating(): boolean {
    const { lastIndex, commitIndex } = this.consensus.raft;
    if (lastIndex === commitIndex) return false;
    return this.deps.clock.monotonicMs() - this.proposedMs < constants.entryHoldMs;
  }

  private flushLater(): void {
    if (this.isPolling) return;
    this.isPolling = true;
    this.deps.timers.after(constants.pausePollMs, () => {
      this.isPolling = false;
      this.scheduleFlush();
    });
  }

  /**
   * Proposes an internal command immediately in its own entry, either before the replica serves or
   * because the command's precondition may not last.
   */
  private proposeInternal(command: Command, callback: CommandCallback): void {
    const entry = new EntryWriter(this.deps.registry, this.leaderClock.now(), 0);
    entry.add(command);
    this.propose({ data: entry.finish(), callbacks: [callback], weight: 0 });
  }

  private propose(proposal: ProposedEntry): void {
    const outcome = this.consensus.raft.propose(proposal.data);
    if (outcome.kind === "accepted") {
      this.proposals.add(outcome, proposal);
      this.proposedMs = this.deps.clock.monotonicMs();
    } else {
      const error = new QueueError("overloaded", "too much is waiting to be committed");
      for (const callback of proposal.callbacks) callback.failed(error);
    }
    this.consensus.loop.pump();
  }

  private roleChanged({ role }: SoftState): void {
    if (role !== "leader") this.timekeeper.end();
    if (role !== "leader") this.stopServing();
    this.listener?.leadership(this, this.serving);
  }

  private apply(message: StorageApplyMessage): void {
    this.applier.add(message.entries, () => {
      const last = message.entries[message.entries.length - 1];
      for (const response of message.responses) this.consensus.loop.deliver(response);
      if (last) this.proposals.failBefore(last.term);
      if (last && last.term === this.consensus.raft.term) this.startServing();
      this.consensus.loop.pump();
    });
  }

  private startServing(): void {
    if (this.serving || this.closed || this.consensus.raft.role !== "leader") return;
    this.isSuspended = Boolean(this.deps.suspension?.());
    if (this.isSuspended) return;
    const { state, options } = this;
    const waitFor = this.prepareToServe();
    if (waitFor === "an applied entry") return;
    if (waitFor === "a tick" || !this.anchorTime()) {
      this.deps.timers.after(options.tickMs, () => this.startServing());
      return;
    }
    this.serving = true;
    if (!equalSettings(state.settings, options.settings)) {
      this.submit({ kind: "configure", settings: options.settings }, 0, noopCallback);
    }
    this.deps.logger.info("became shard leader", {
      shard: this.id,
      term: this.consensus.raft.term,
    });
    this.listener?.leadership(this, true);
    this.scheduleFlush();
    this.jobs.poll();
  }

  /** Returns what a new leader still has to wait for. */
  private prepareToServe(): "now" | "an applied entry" | "a tick" {
    const { raft } = this.consensus;
    const { term } = raft;
    // Logging a slice of the clock processes queued messages, which may end the leadership.
    if (!this.timekeeper.begin() || raft.role !== "leader" || raft.term !== term) return "a tick";
    return this.tokens.begin() ? "an applied entry" : this.levels.begin();
  }

  /**
   * Logs which leader's clock the queue time follows, before any lease is granted.
   * @returns whether the command was proposed
   */
  private anchorTime(): boolean {
    const { leaderClock, state } = this;
    const { term } = this.consensus.raft;
    const isBreak = leaderClock.sinceTerm === 0 || leaderClock.sinceTerm !== anchorTerm(state);
    let isLogged = true;
    const failed = () => {
      isLogged = false;
    };
    this.proposeInternal({ kind: "anchorTime", term, isBreak }, { done: () => undefined, failed });
    // Processing queued messages may have cost this replica its leadership.
    const { raft } = this.consensus;
    if (!isLogged || raft.role !== "leader" || raft.term !== term) return false;
    leaderClock.becomeLeader(term);
    return true;
  }

  /** Stops serving when the node is suspended, and resumes afterwards. Raft runs throughout. */
  private followSuspension(): void {
    if (this.isSuspended) {
      if (this.applier.applied.term === this.consensus.raft.term) this.startServing();
    } else if (this.serving && this.deps.suspension?.()) {
      this.isSuspended = true;
      this.stopServing();
      this.listener?.leadership(this, false);
    }
  }

  private readBarrier(): Promise<void> {
    const reason = this.deps.suspension?.();
    if (reason) return Promise.reject(new QueueError("no_leader", reason));
    return this.consensus.readBarrier();
  }

  private stopServing(): void {
    if (!this.serving) return;
    this.serving = false;
    // Queue time may jump under the next leader, which would leave the timer set too late.
    this.jobs.stop();
    this.proposer.failAll(new QueueError("no_leader", "leadership was lost"));
    this.consensus.membership.failAll();
    // Most in-flight proposals are resolved soon; the rest fail after two election timeouts.
    const { tickMs, electionTicks } = this.options;
    const { term } = this.consensus.raft;
    this.deps.timers.after(2 * tickMs * electionTicks, () => {
      this.proposals.failUpTo(term, "leadership was lost");
    });
  }

  /** Publishes events and runs due work after an apply slice. */
  private onSliceEnd(): void {
    if (this.closed) return;
    this.consensus.reads.applied();
    this.consensus.membership.confirm();
    this.events.flush(this.listener);
    if (this.applier.isBetweenEntries) {
      this.backlog.readAhead(this.events.claimedRows);
      this.backlog.readExpiring();
    }
    this.jobs.poll();
    this.checkpointer.poll();
    if (!this.proposer.isEmpty) this.scheduleFlush();
  }

  /** Stops the shard because its store or state can no longer be trusted. */
  fail(error: unknown): void {
    if (this.closed) return;
    this.stop();
    this.deps.onFatal(error);
  }

  private stop(): void {
    this.closed = true;
    const { applier, backlog, checkpointer, jobs, writer, fence, consensus } = this;
    for (const part of [applier, backlog, checkpointer, jobs, writer, fence, consensus])
      part.stop();
  }

  /** Stops as in a crash, without acknowledging anything, because the store is replaced or deleted. */
  async abandon(): Promise<void> {
    if (this.closed) return;
    this.stopServing();
    this.stop();
    // Until the replica is replaced, the router still consults its state to admit commands.
    const { readStored } = this.state;
    this.state.readStored = (key) => {
      try {
        return readStored(key);
      } catch (error) {
        return this.readFailed(error);
      }
    };
    for (const open of [this.applier, this.proposals]) open.failAll("the replica is restarting");
    await this.deps.commit.drain();
    await this.closeFiles();
  }

  /**
   * Writes a final checkpoint and marks the store clean, unless lease tokens still need raising.
   */
  async close(): Promise<void> {
    if (this.closed) return;
    this.stopServing();
    await this.writer.drain();
    this.stop();
    for (const open of [this.applier, this.proposals]) open.failAll("the node stopped");
    this.deps.commit.add(
      (batch) => {
        // Entries may have been acknowledged since the buffer was last flushed.
        this.writer.putBuffered(batch);
        this.checkpointer.put(batch);
        if (this.tokens.isSafe) putCleanMark(batch);
      },
      () => undefined,
    );
    await this.deps.commit.drain();
    await this.closeFiles();
  }

  private async closeFiles(): Promise<void> {
    await this.fence.close();
    await this.writer.votesSaved();
    this.deps.vote.closeSync();
  }
}
