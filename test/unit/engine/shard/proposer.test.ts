import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { defaultTenantQuotas } from "../../../../src/common/base/constants/tenancy.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { createBlockKeySource } from "../../../../src/common/base/task/id.ts";
import type { CreateCommand, CreateResult } from "../../../../src/engine/queue/command.ts";
import { EntryReader } from "../../../../src/engine/queue/command-codec.ts";
import {
  type CreateDraft,
  type ProposedEntry,
  Proposer,
} from "../../../../src/engine/shard/proposer.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";

function proposer(serves = true): Proposer {
  return new Proposer(moduleRegistry, createBlockKeySource(createSeededRandom(1)), () => serves);
}

function draft(tenant: string, bytes = 100, told: string[] = []): CreateDraft {
  return {
    tenant,
    queue: "q",
    priority: 0,
    count: 1,
    records: Buffer.alloc(bytes),
    done: (result, key, place) => told.push(`${result.codes} ${key.toString("hex")} ${place}`),
    failed: (error) => told.push(error.code),
  };
}

function commands(entry: ProposedEntry | null): CreateCommand[] {
  const all: CreateCommand[] = [];
  const reader = entry && new EntryReader(moduleRegistry, entry.data);
  for (let next = reader?.next(); next; next = reader?.next()) all.push(next as CreateCommand);
  return all;
}

const created = (code: number, count = 1): CreateResult => {
  return { kind: "created", codes: new Uint8Array(count).fill(code), createdAt: 1, runAt: null };
};

test("creates for one queue share a block, in arrival order", () => {
  const all = proposer();
  const told: string[] = [];
  all.addCreate(draft("a", 10, told));
  all.addCreate(draft("a", 10, told));
  const entry = all.take(1000);
  const [command] = commands(entry);
  assert.equal(command?.count, 2);
  entry?.callbacks[0]?.done(created(0, 2));
  const key = command?.groups[0]?.key.toString("hex");
  assert.deepEqual(told, [`0 ${key} 0`, `0 ${key} 1`]);
  assert.ok(all.isEmpty);
});

test("waiting claims are queued in their tenant's backlog and go after new and due tasks", () => {
  const all = proposer();
  const sink = { done: () => undefined, failed: () => undefined };
  const request = { queues: null, count: 1, bytesMax: 1, leaseMs: 1, workerId: "w" };
  all.addCreate(draft("a"));
  all.add({ kind: "claim", tenant: "a", usesDefaultLease: false, ...request }, 0, sink, true);
  all.add({ kind: "expire", limit: 1 }, 0, sink);
  const kinds = commands(all.take(1000)).map(({ kind }): string => kind);
  assert.deepEqual(kinds, ["create", "expire", "claim"]);
  for (let i = 0; i < 30_000; i++) {
    all.add({ kind: "claim", tenant: "a", usesDefaultLease: false, ...request }, 0, sink, true);
  }
  all.add({ kind: "expire", limit: 1 }, 0, sink);
  const next = commands(all.take(1000)).map(({ kind }): string => kind);
  assert.ok(next.includes("expire"), "one tenant's claims do not hold up the node's own work");
});

test("a tenant's command is in the next entry, however much another tenant has waiting", () => {
  const all = proposer();
  for (let i = 0; i < 100; i++) all.addCreate(draft("flood", 200_000));
  all.addCreate(draft("small"));
  const first = commands(all.take(1000));
  assert.equal(first.filter(({ tenant }) => tenant === "small").length, 1);
  assert.ok(first.length > 1 && first.length < 30);
  let left = 0;
  for (let entry = all.take(1000); entry; entry = all.take(1000)) left += entry.callbacks.length;
  assert.ok(left > 10);
});

test("two floods get equal shares of each entry", () => {
  const all = proposer();
  for (let i = 0; i < 60; i++) all.addCreate(draft("a", 200_000));
  for (let i = 0; i < 60; i++) all.addCreate(draft("b", 200_000));
  const first = commands(all.take(1000)).map(({ tenant }) => tenant);
  const ofA = first.filter((tenant) => tenant === "a").length;
  assert.ok(Math.abs(2 * ofA - first.length) <= 1, first.join(""));
});

test("a tenant has capacity for a few commands even when others have used up the rest", () => {
  const all = proposer();
  const flood = (tenant: string) => {
    while (all.hasCapacity(tenant, 1_000_000)) all.addCreate(draft(tenant, 1_000_000));
  };
  flood("a");
  assert.equal(all.hasCapacity("a", 1_000_000), false);
  assert.equal(all.hasCapacity("b", 8_000_000), true);
  flood("b");
  flood("c");
  assert.equal(all.hasCapacity("d", 1_000_000), false);
  assert.equal(all.hasCapacity("d", 1000), true);
});

test("a tenant's limits come from the settings, and errors name the one that was reached", () => {
  const keys = createBlockKeySource(createSeededRandom(1));
  const bounds = { ...defaultTenantQuotas, waitingBytes: 200_000, waitingCommands: 300 };
  const all = new Proposer(moduleRegistry, keys, () => true, bounds);
  assert.ok(all.hasCapacity("a", 1_000_000), "one command alone may be larger");
  all.addCreate(draft("a", 190_000));
  assert.equal(all.hasCapacity("a", 20_000), false);
  assert.match(all.whyFull("a", 20_000), /200000 bytes \(tenants\.waitingBytes\)/u);
  assert.ok(all.hasCapacity("b", 20_000));
  for (let i = 0; i < 300; i++) all.addCreate({ ...draft("b", 4), queue: `q${i}` });
  assert.equal(all.hasCapacity("b", 1), false);
  assert.match(all.whyFull("b", 1), /300 requests \(tenants\.waitingCommands\)/u);
});

test("a block whose key collides gets another one, invisibly to its callers", () => {
  const all = proposer();
  const told: string[] = [];
  all.addCreate(draft("a", 10, told));
  const taken = all.take(1000);
  const [before] = commands(taken);
  taken?.callbacks[0]?.done(created(errorCodes.idempotency_conflict.number));
  assert.deepEqual(told, []);
  const entry = all.take(1000);
  const [after] = commands(entry);
  assert.notDeepEqual(after?.groups[0]?.key, before?.groups[0]?.key);
  entry?.callbacks[0]?.done(created(0));
  assert.deepEqual(told, [`0 ${after?.groups[0]?.key.toString("hex")} 0`]);
});

test("running out of keys fails the create, and so does losing leadership", () => {
  for (const [serves, code, entries] of [
    [true, "internal", constants.blockKeyAttempts + 1],
    [false, "no_leader", 1],
  ] as const) {
    const all = proposer(serves);
    const told: string[] = [];
    all.addCreate(draft("a", 10, told));
    let count = 0;
    for (let entry = all.take(1000); entry; entry = all.take(1000)) {
      count++;
      entry.callbacks[0]?.done(created(errorCodes.idempotency_conflict.number));
    }
    assert.deepEqual([told, count], [[code], entries]);
  }
});

test("entries are small while several tenants work, and full again when one is left", () => {
  const all = proposer();
  const weigh = (tenant: string): number => {
    for (let i = 0; i < 20; i++) all.addCreate({ ...draft(tenant), count: constants.blockTasks });
    const weight = all.take(1000)?.weight ?? 0;
    while (all.take(1000));
    return weight;
  };
  assert.ok(weigh("a") > constants.entryWeight / 2);
  assert.ok(weigh("b") <= constants.sharedEntryWeight);
  assert.ok(weigh("b") <= constants.sharedEntryWeight, "the other one may only be thinking");
  while (all.weightMax < constants.entryWeight) weigh("b");
  assert.ok(weigh("b") > constants.entryWeight / 2);
});

test("internal commands go after client commands", () => {
  const all = proposer();
  const sink = { done: () => undefined, failed: () => undefined };
  all.add({ kind: "expire", limit: 1 }, 0, sink);
  all.addCreate(draft("a"));
  all.addCreate(draft("b"));
  const kinds = commands(all.take(1000)).map(({ kind }) => kind);
  assert.deepEqual(kinds, ["create", "create", "expire"]);
});

test("a paused tenant's commands wait, and those of others do not", () => {
  const all = proposer();
  for (const tenant of ["a", "b"]) all.addCreate(draft(tenant));
  all.pause({ isPaused: (tenant) => tenant === "a" });
  const next = () => commands(all.take(1000)).map(({ tenant }) => tenant);
  assert.deepEqual([next(), next()], [["b"], []]);
  assert.deepEqual([...all.waitingWork(() => true)], []);
  all.pause({ isPaused: () => false });
  assert.deepEqual(next(), ["a"]);
});

test("with several tenants, an entry has fewer commands of a kind that applies slowly", () => {
  const all = proposer();
  const sink = { done: () => undefined, failed: () => undefined };
  const request = { queues: null, count: 1, bytesMax: 1, leaseMs: 1, workerId: "w" };
  const claim = { kind: "claim", tenant: "a", usesDefaultLease: false, ...request } as const;
  for (let i = 0; i < 1000; i++) all.add(claim, 0, sink);
  all.addCreate(draft("b"));
  assert.ok(commands(all.take(1000)).length > 50);
  all.recordApplyTime(claim, constants.sharedEntryMs / 4);
  assert.equal(commands(all.take(1000)).length, 4);
});

test("a claim from a backlog overtakes only the settles that have just arrived", () => {
  const sink = { done: () => undefined, failed: () => undefined };
  const request = { tenant: "a", queues: null, count: 1, bytesMax: 1, leaseMs: 1, workerId: "w" };
  const settle = { tenant: "a", workerId: "w", count: 0, groups: Buffer.alloc(0) };
  const order = (...kinds: string[]) => {
    const all = proposer();
    for (const kind of kinds) {
      if (kind === "create") all.addCreate(draft("a"));
      else if (kind === "settle") all.add({ kind, ...settle }, 0, sink);
      else all.addBeforeSettles({ kind: "claim", usesDefaultLease: false, ...request }, 0, sink);
    }
    return commands(all.take(1000)).map(({ kind }) => kind as string);
  };
  assert.deepEqual(order("settle", "claim"), ["claim", "settle"]);
  assert.deepEqual(order("create", "settle", "claim"), ["create", "claim", "settle"]);
  assert.deepEqual(order("settle", "create", "claim"), ["settle", "create", "claim"]);
  assert.deepEqual(order("settle", "claim", "settle", "claim"), [
    "claim",
    "claim",
    "settle",
    "settle",
  ]);
});
