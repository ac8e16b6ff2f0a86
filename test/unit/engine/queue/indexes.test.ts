import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import * as fc from "fast-check";
import { hasBacklog } from "../../../../src/engine/queue/commands/claim.ts";
import { DueIndex } from "../../../../src/engine/queue/state/due-index.ts";
import { prefixes, readU64, u48String } from "../../../../src/engine/queue/state/keys.ts";
import { Overlay } from "../../../../src/engine/queue/state/overlay.ts";
import { Queue, Tenant } from "../../../../src/engine/queue/state/queue.ts";
import { ReadyList, ReadyWindows } from "../../../../src/engine/queue/state/ready-list.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";

/** Writes the overlay into a Map, as a checkpoint does. */
function save(overlay: Overlay, store: Map<string, Uint8Array>): void {
  overlay.freeze((key, value) => {
    if (value === null) store.delete(key);
    else store.set(key, value);
  });
  overlay.thaw();
}

function readRange(store: ReadonlyMap<string, Uint8Array>, range: { gte: Buffer; lt: Buffer }) {
  const gte = range.gte.toString("latin1");
  const lt = range.lt.toString("latin1");
  return [...store]
    .filter(([key]) => key >= gte && key < lt)
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([key, value]) => ({ key, value }));
}

/** Returns the front of the list, loading rows beyond the window one by one. */
function front(list: ReadyList, overlay: Overlay, store: Map<string, Uint8Array>, rows: number) {
  const seqs: number[] = [];
  for (let i = 0; ;) {
    const segment = list.at(i);
    if (segment) {
      if (!segment.gone) seqs.push(segment.seq);
      i++;
    } else if (list.complete) {
      return seqs;
    } else {
      const found = readRange(store, list.restRange());
      list.load(overlay, found.slice(0, rows), found.length < rows);
    }
  }
}

const queueOf = (id: number): Queue => new Queue(id, new Tenant("t"), `q${id}`);

const listStep = fc.record({
  kind: fc.constantFrom("append", "append", "append", "remove", "save", "reopen", "look"),
  n: fc.nat({ max: 1000 }),
});

describe("ready list", () => {
  it("returns all rows in order, wherever they are stored and however few are read at once", async () => {
    const rows = fc.integer({ min: 1, max: 4 });
    await fc.assert(
      fc.property(fc.array(listStep, { maxLength: 60, size: "max" }), rows, (all, readRows) => {
        const store = new Map<string, Uint8Array>();
        const overlay = new Overlay();
        const windows = new ReadyWindows();
        let list = new ReadyList(queueOf(3), 5, windows, true);
        let wanted: number[] = [];
        let seq = 0;
        for (const { kind, n } of all) {
          if (kind === "append") {
            list.insert(overlay, ++seq, "r".repeat(14), n);
            wanted.push(seq);
          } else if (kind === "remove" && wanted.length > 0) {
            const gone = wanted[n % wanted.length] as number;
            list.remove(overlay, gone);
            wanted = wanted.filter((one) => one !== gone);
          } else if (kind === "save") {
            save(overlay, store);
          } else if (kind === "reopen") {
            save(overlay, store);
            list = new ReadyList(queueOf(3), 5, windows, wanted.length === 0);
          } else if (kind === "look") {
            assert.deepEqual(front(list, overlay, store, readRows), wanted);
          }
        }
        assert.deepEqual(front(list, overlay, store, readRows), wanted);
      }),
      { numRuns: 300 },
    );
  });

  it("keeps a bounded window of a deep backlog, and loads the rows after it", () => {
    const store = new Map<string, Uint8Array>();
    const overlay = new Overlay();
    const windows = new ReadyWindows();
    const list = new ReadyList(queueOf(1), 0, windows, true);
    const empty = windows.rows;
    for (let seq = 1; seq <= 5000; seq++) {
      list.insert(overlay, seq, "r".repeat(14), 0);
      if (seq % 1000 === 0) save(overlay, store);
    }
    assert.equal(windows.rows, empty + 2048);
    assert.equal(list.complete, false);
    for (let seq = 1; seq <= 5000; seq++) {
      if (!list.at(0)) {
        const found = readRange(store, list.restRange());
        list.load(overlay, found.slice(0, 512), found.length < 512);
      }
      assert.equal(list.at(0)?.seq, seq);
      list.remove(overlay, seq);
      assert.ok(windows.rows <= empty + 2048);
    }
    save(overlay, store);
    assert.deepEqual([windows.rows, store.size], [empty, 0]);
  });

  it("many deep lists share a budget", () => {
    const overlay = new Overlay();
    const windows = new ReadyWindows();
    for (let queue = 1; queue <= 120; queue++) {
      const list = new ReadyList(queueOf(queue), 0, windows, true);
      for (let seq = 1; seq <= 1000; seq++) list.insert(overlay, seq, "r", 0);
    }
    assert.ok(windows.rows <= 100_000 + 1500 + 20 * 16, `${windows.rows} rows`);
  });

  it("lists that were not used recently are dropped from memory, and are complete when they return", () => {
    const state = moduleRegistry.createState(true);
    const queues = Array.from({ length: 100 }, (_, i) => state.addQueue("t", `q${i}`));
    const store = new Map<string, Uint8Array>();
    let seq = 0;
    const append = (queue: Queue, priority: number): void => {
      const { overlay } = state;
      state.list(queue, priority).insert(overlay, ++seq, "r".repeat(14), queue.id - 1);
      queue.setReady(priority, (queue.ready[priority] as number) + 1);
    };
    for (const queue of queues) for (const p of [0, 9, 0, 5]) append(queue, p);
    const { windows } = state;
    const all = windows.rows;
    windows.evict(all);
    assert.equal(windows.rows, all);
    windows.evict(all / 2);
    assert.ok(windows.rows <= all / 2 && windows.rows > all / 2 - 10, `${windows.rows} rows`);
    const [first] = queues as [Queue];
    assert.equal(first.lists, null);
    windows.evict(0);
    assert.equal(windows.rows, 0);
    save(state.overlay, store);
    for (const [i, queue] of queues.entries()) {
      assert.equal(queue.lists, null);
      assert.ok(queue.packed.length > 0 && queue.packed.length < 80);
      const known = [0, 5, 9].map((p) => queue.oldestReady(p)).filter((of) => of !== undefined);
      assert.deepEqual(known, [i]);
      append(queue, 9);
      for (const [p, count] of [
        [0, 2],
        [5, 1],
        [9, 2],
      ] as const) {
        const seqs = front(state.list(queue, p), state.overlay, store, 2);
        assert.equal(seqs.length, count);
      }
      assert.equal(state.list(queue, 1).complete, true);
    }
  });

  it("a list that was used since the last check stays longer than the others", () => {
    const state = moduleRegistry.createState(true);
    const queues = Array.from({ length: 20 }, (_, i) => state.addQueue("t", `q${i}`));
    for (const queue of queues) state.list(queue, 0);
    const { windows } = state;
    windows.evict(windows.rows - 1);
    const [, second, third] = queues as [Queue, Queue, Queue];
    state.list(third, 0);
    windows.evict(windows.rows - 5);
    assert.equal(second.listOf(0), null);
    assert.notEqual(third.listOf(0), null);
  });
});

const dueStep = fc.record({
  kind: fc.constantFrom("add", "add", "add", "remove", "save", "reopen", "look"),
  due: fc.nat({ max: 12 }),
  block: fc.nat({ max: 6 }),
});

describe("due index", () => {
  it("returns rows by time and block, wherever they are stored", async () => {
    const rows = fc.integer({ min: 1, max: 4 });
    await fc.assert(
      fc.property(fc.array(dueStep, { maxLength: 60, size: "max" }), rows, (all, readRows) => {
        const store = new Map<string, Uint8Array>();
        const overlay = new Overlay();
        let index = new DueIndex(prefixes.due, true);
        const wanted = new Set<string>();
        const look = () => {
          const found: string[] = [];
          for (let i = 0; ;) {
            const node = index.at(i);
            if (node) {
              found.push(u48String(node.due) + node.blockKey);
              i++;
            } else if (index.mayHoldBefore(100)) {
              const range = readRange(store, index.restRange()).map(({ key }) => key);
              index.load(overlay, range.slice(0, readRows), range.length < readRows);
            } else {
              break;
            }
          }
          assert.deepEqual(found, [...wanted].sort());
        };
        for (const { kind, due, block } of all) {
          const runKey = `${block}`.padStart(14, "r");
          const key = u48String(due) + runKey;
          if (kind === "add" && !wanted.has(key)) {
            wanted.add(key);
            index.add(overlay, due, runKey);
          } else if (kind === "remove" && wanted.delete(key)) {
            index.remove(overlay, due, runKey);
          } else if (kind === "save") {
            save(overlay, store);
          } else if (kind === "reopen") {
            save(overlay, store);
            index = new DueIndex(prefixes.due, false);
          } else if (kind === "look") {
            look();
            assert.equal(index.nextDue(), firstDue(wanted));
          }
        }
        look();
      }),
      { numRuns: 300 },
    );
  });

  it("writes no row that is removed before a checkpoint, but shows it to range reads", () => {
    const store = new Map<string, Uint8Array>();
    const overlay = new Overlay();
    const index = new DueIndex(prefixes.due, true);
    for (const block of "abc") index.add(overlay, 5, block);
    index.remove(overlay, 5, "a");
    assert.equal(overlay.ops, 2);
    const seen: string[] = [];
    overlay.forRange(index.gte, index.lt, (key) => seen.push(key.slice(7)));
    assert.deepEqual(seen.sort(), ["b", "c"]);
    index.remove(overlay, 5, "b");
    index.add(overlay, 6, "d");
    save(overlay, store);
    assert.deepEqual([...store.keys()].sort(), index.windowKeys());
    assert.equal(store.size, 2);
  });

  it("drops its later half when it holds too much, and finds the rows again", () => {
    const store = new Map<string, Uint8Array>();
    const overlay = new Overlay();
    const index = new DueIndex(prefixes.due, true);
    const count = 70_000;
    // Latest rows first, so that the dropped ones arrived early.
    for (let due = count; due >= 1; due--) index.add(overlay, due, "r".repeat(14));
    save(overlay, store);
    assert.ok(index.size <= 8192, `${index.size} rows`);
    assert.equal(index.complete, false);
    // One more row inside the window and one after it, of another block.
    const late = [2000, 60_000];
    for (const due of late) index.add(overlay, due, "s".repeat(14));
    let seen = 0;
    const take = (due: number, runKey: string) => {
      if (!index.at(0)) {
        assert.ok(index.mayHoldBefore(count));
        const keys = readRange(store, index.restRange()).map(({ key }) => key);
        index.load(overlay, keys, true);
      }
      assert.equal(index.at(0)?.due, due);
      assert.equal(index.at(0)?.blockKey, runKey);
      index.remove(overlay, due, runKey);
      seen++;
    };
    for (let due = 1; due <= count; due++) {
      take(due, "r".repeat(14));
      if (late.includes(due)) take(due, "s".repeat(14));
    }
    assert.equal(seen, count + late.length);
    assert.equal(index.nextDue(), Number.POSITIVE_INFINITY);
  });
});

function firstDue(wanted: ReadonlySet<string>): number {
  const [first] = [...wanted].sort();
  return first === undefined ? Number.POSITIVE_INFINITY : readU64(`\0\0${first}`, 0);
}

const overlayStep = fc.record({
  kind: fc.constantFrom(
    "put",
    "put",
    "replace",
    "remove",
    "remove",
    "freeze",
    "land",
    "hold",
    "release",
  ),
  key: fc.constantFrom("a", "b", "c"),
});

describe("overlay", () => {
  it("together with the store shows every change, before, during and after a checkpoint", async () => {
    await fc.assert(
      fc.property(fc.array(overlayStep, { maxLength: 60, size: "max" }), (all) => {
        const overlay = new Overlay();
        const store = new Map<string, string>();
        const wanted = new Map<string, string>();
        let batch: [string, Uint8Array | null][] | null = null;
        let n = 0;
        const land = () => {
          for (const [key, value] of batch ?? []) {
            if (value === null) store.delete(key);
            else store.set(key, Buffer.from(value).toString());
          }
          if (batch) overlay.thaw();
          batch = null;
        };
        for (const { kind, key } of all) {
          const value = `${++n}`;
          if (kind === "put" && !wanted.has(key)) {
            overlay.put(key, Buffer.from(value));
            wanted.set(key, value);
          } else if (kind === "replace") {
            overlay.replace(key, Buffer.from(value));
            wanted.set(key, value);
          } else if (kind === "remove" && wanted.delete(key)) {
            overlay.remove(key);
          } else if (kind === "freeze") {
            land();
            batch = freeze(overlay);
          } else if (kind === "land") {
            land();
          } else if (kind === "hold") {
            overlay.hold();
          } else if (kind === "release") {
            overlay.release();
          }
          const ranged = new Map(store);
          overlay.forRange("a", "d", (changed, row) => {
            if (row === null) ranged.delete(changed);
            else ranged.set(changed, Buffer.from(row).toString());
          });
          for (const one of ["a", "b", "c"]) {
            const change = overlay.get(one);
            const shown =
              change === undefined ? store.get(one) : change && Buffer.from(change).toString();
            assert.equal(shown ?? undefined, wanted.get(one));
            assert.equal(ranged.get(one), wanted.get(one));
          }
        }
      }),
      { numRuns: 1000 },
    );
  });

  it("shows rows that a checkpoint wrote while it was held", () => {
    const overlay = new Overlay();
    overlay.put("k", Buffer.from("v"));
    freeze(overlay);
    overlay.hold();
    overlay.thaw();
    assert.equal(Buffer.from(overlay.get("k") ?? []).toString(), "v");
    overlay.release();
    assert.equal(overlay.get("k"), undefined);
  });

  it("a row that was added and removed between two checkpoints is never written", () => {
    const overlay = new Overlay();
    overlay.put("k", Buffer.from("v"));
    overlay.remove("k");
    assert.deepEqual(freeze(overlay), []);
    assert.equal(overlay.bytes, 0);
  });

  it("allows one checkpoint at a time", () => {
    const overlay = new Overlay();
    freeze(overlay);
    assert.throws(() => freeze(overlay), /one checkpoint at a time/);
  });
});

it("short-lived ready lists, such as those of keys, leak no memory", () => {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  const heapBytes = (): number => {
    collect();
    return process.memoryUsage().heapUsed;
  };
  const windows = new ReadyWindows();
  const owner = { id: 1, packed: "", forgetList: () => undefined };
  const before = heapBytes();
  for (let i = 0; i < 200_000; i++) windows.drop(new ReadyList(owner, 0, windows, true));
  const grownBytes = heapBytes() - before;
  assert.ok(grownBytes < 2_000_000, `${grownBytes} bytes`);
  assert.equal(windows.rows, 0);
});

/** Starts a checkpoint. @returns its changes */
function freeze(overlay: Overlay): [string, Uint8Array | null][] {
  const changes: [string, Uint8Array | null][] = [];
  overlay.freeze((key, value) => void changes.push([key, value]));
  return changes;
}

it("finds a backlog only if no settle can change what the claim may take", () => {
  const state = moduleRegistry.createState(true);
  const [a, b] = [state.addQueue("t", "a"), state.addQueue("t", "b")];
  for (const queue of [a, b]) queue.setReady(0, 30);
  const request = { tenant: "t", count: 50, bytesMax: 1, leaseMs: 1, workerId: "w" };
  const has = (...queues: string[]) =>
    hasBacklog(state, { kind: "claim", usesDefaultLease: false, queues, ...request });
  assert.deepEqual([has("a"), has("a", "b"), has("unknown")], [false, true, false]);
  b.paused = true;
  assert.equal(has("a", "b"), false);
  a.setReady(0, 100);
  b.settings = { limits: ["l"] };
  state.limiters.settingsChanged(b);
  assert.deepEqual([has("a"), has("a", "b")], [true, false]);
});
