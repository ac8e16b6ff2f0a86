/**
 * Measures the per-task cost of the queue state machine, without the store or the network: encodes,
 * decodes and applies log entries. Frames have 128 tasks by default.
 *
 *   npx tsx bench/micro/queue.ts [rounds] [blocks per round] [tasks per frame]
 */
import { toLogIndex } from "../../src/common/base/brand.ts";
import { ByteWriter } from "../../src/common/base/bytes.ts";
import { createBlockKeySource, writeTaskId } from "../../src/common/base/task/id.ts";
import { Applier, beginEntry } from "../../src/engine/queue/apply.ts";
import type { ClaimResult } from "../../src/engine/queue/command.ts";
import { EntryReader, EntryWriter } from "../../src/engine/queue/command-codec.ts";
import { SettleGroupWriter } from "../../src/engine/queue/commands/settle-groups.ts";
import type { Command, CommandResult } from "../../src/engine/queue/registry.ts";
import { encodeTaskRecord } from "../../src/engine/queue/state/task-record.ts";
import { putCheckpoint } from "../../src/engine/shard/checkpoint.ts";
import type { KvBatch } from "../../src/engine/storage/kv.ts";
import { moduleRegistry } from "../../src/server/node/features.ts";

const [rounds = 400, blocks = 10, frame = 128] = process.argv.slice(2).map(Number);
const payload = Buffer.alloc(100, 120);
const task = { maxAttempts: 5, delayMs: 0, runAtMs: 0, metadata: null };
const phases = ["create", "claim", "complete", "checkpoint"] as const;
type Phase = (typeof phases)[number];

/** A batch that discards everything. */
const nullBatch: KvBatch = {
  put: () => undefined,
  del: () => undefined,
  ops: 0,
  bytes: 0,
  write: async () => undefined,
  discard: async () => undefined,
};

class Bench {
  private state = moduleRegistry.createState(true);
  private applier = new Applier(this.state, moduleRegistry);
  private readonly keys = createBlockKeySource(Buffer.from("abcdef"));
  private readonly scratch = new ByteWriter(4096);
  private index = 0;
  private timeMs = 1_700_000_000_000;
  readonly spent = new Map<Phase, number>(phases.map((phase) => [phase, 0]));

  private measure<T>(phase: Phase, work: () => T): T {
    const from = process.hrtime.bigint();
    const result = work();
    const spent = Number(process.hrtime.bigint() - from);
    this.spent.set(phase, (this.spent.get(phase) ?? 0) + spent);
    return result;
  }

  /** Runs one command through a log entry, as the shard does. */
  private run(command: Command): CommandResult {
    const writer = new EntryWriter(moduleRegistry, this.timeMs, 512);
    writer.add(command);
    const reader = new EntryReader(moduleRegistry, writer.finish());
    beginEntry(this.state, reader.timeMs);
    const decoded = reader.next() as Command;
    for (;;) {
      const missing = this.applier.prefetch(decoded);
      if (!missing) break;
      // There is no store here. A create only checks that its block does not exist yet.
      for (const item of missing) {
        if (item.kind !== "block") throw new Error("unexpected prefetch");
        this.state.provideBlock(item.key, undefined);
      }
    }
    return this.applier.apply(decoded, toLogIndex(++this.index), 0);
  }

  private create(): void {
    const key = Buffer.alloc(14);
    this.keys.next(this.timeMs, key, 0);
    const out = new ByteWriter(frame * 110);
    for (let i = 0; i < frame; i++) encodeTaskRecord(out, task, payload, 0, payload.length);
    const tasks = {
      tenant: "acme",
      queue: "mail",
      priority: 0,
      count: frame,
      records: out.finish(),
    };
    const groups = [{ ...tasks, key, isRepeatable: false }];
    const result = this.run({ kind: "create", tenant: "acme", count: frame, groups });
    if (result.kind !== "created" || result.codes[0] !== 0) throw new Error("not created");
  }

  private claim(): ClaimResult {
    const result = this.run({
      kind: "claim",
      tenant: "acme",
      queues: ["mail"],
      count: frame,
      bytesMax: 3_500_000,
      leaseMs: 300_000,
      workerId: "worker-1",
    });
    if (result.kind !== "claimed" || result.count !== frame) throw new Error("not claimed");
    return result;
  }

  private complete({ grants }: ClaimResult): void {
    const out = new SettleGroupWriter();
    const id = new Uint8Array(16);
    for (const { block, offsets, leaseToken } of grants) {
      const key = Buffer.from(block.key, "latin1");
      for (const offset of offsets) {
        writeTaskId(key, offset, 0, 1, id);
        out.complete(id, 0, leaseToken, null);
      }
    }
    const groups = out.finish();
    const result = this.run({
      kind: "settle",
      tenant: "acme",
      workerId: "worker-1",
      count: frame,
      groups,
    });
    if (result.kind !== "settled" || result.codes.some((code) => code !== 0)) {
      throw new Error("not settled");
    }
  }

  private checkpoint(): void {
    putCheckpoint(this.state, nullBatch, { index: this.index, term: 1 }, 1, this.scratch);
    this.state.overlay.thaw();
    // Evict the blocks, as a shard would.
    this.state.blocks.clear();
    this.state.blockBytes = 0;
  }

  round(blocks: number): void {
    this.timeMs += 5;
    this.measure("create", () => {
      for (let i = 0; i < blocks; i++) this.create();
    });
    const claims = this.measure("claim", () => Array.from({ length: blocks }, () => this.claim()));
    this.measure("complete", () => {
      for (const one of claims) this.complete(one);
    });
    this.measure("checkpoint", () => this.checkpoint());
  }
}

function main(): void {
  const bench = new Bench();
  for (let i = 0; i < rounds / 4; i++) bench.round(blocks);
  for (const phase of phases) bench.spent.set(phase, 0);
  for (let i = 0; i < rounds; i++) bench.round(blocks);
  const tasks = rounds * blocks * frame;
  let sum = 0;
  for (const [phase, spent] of bench.spent) {
    sum += spent;
    console.log(`${phase.padEnd(10)} ${(spent / tasks).toFixed(0).padStart(6)} ns/task`);
  }
  console.log(`${"all".padEnd(10)} ${(sum / tasks).toFixed(0).padStart(6)} ns/task`);
}

main();
