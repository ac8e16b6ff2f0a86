import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { constants, KiB, MiB } from "../../../../../src/common/base/constants/index.ts";
import { createLevelKv, type LevelKv } from "../../../../../src/engine/storage/level/level-kv.ts";
import { StoreCompactor } from "../../../../../src/engine/storage/level/store-compactor.ts";

type KeyOf = (number: number) => Buffer;

const ordered: KeyOf = (number) => Buffer.from(`P${String(number).padStart(14, "0")}`);
const results: KeyOf = (number) => Buffer.from(`X${String(number).padStart(8, "0")}`);
const hashed: KeyOf = (number) =>
  Buffer.concat([Buffer.from("R"), createHash("md5").update(String(number)).digest()]);

const numbers = (from: number, to: number) => Array.from({ length: to - from }, (_, i) => from + i);

/** A real store, whose compactor runs on a driven clock. */
class Store {
  kv!: LevelKv;
  compactor!: StoreCompactor;
  isLowOnSpace = false;
  wallMs = 0;
  erasures = 0;
  /** The size on disk of all ranges that were compacted. */
  compactedBytes = 0;
  /** Runs before each range is compacted. */
  onCompact = (): void => undefined;
  private readonly path = mkdtempSync(join(tmpdir(), "quorumq-compact-"));
  private nowMs = 0;
  private timer = new Signal<() => void>();

  static async create(t: TestContext, writeBufferBytes?: number): Promise<Store> {
    const store = new Store();
    await store.open(writeBufferBytes);
    t.after(() => store.kv.close().finally(() => rmSync(store.path, { recursive: true })));
    return store;
  }

  async open(writeBufferBytes: number = constants.writeBufferBytesMin): Promise<void> {
    const kv = await createLevelKv(this.path, { createIfMissing: true, writeBufferBytes });
    const compact = kv.compact.bind(kv);
    kv.compact = async (gte, lt) => {
      this.compactedBytes += await kv.sizeOf(gte, lt);
      this.onCompact();
      return compact(gte, lt);
    };
    const ignore = () => undefined;
    const logger = {
      debug: ignore,
      info: ignore,
      warn: ignore,
      error: ignore,
      child: () => logger,
    };
    this.kv = kv;
    this.timer = new Signal();
    this.compactor = new StoreCompactor({
      kv,
      logger,
      eraseJournal: async () => void this.erasures++,
      compactAllMs: constants.compactAllMs,
      isLowOnSpace: () => this.isLowOnSpace,
      clock: { monotonicMs: () => this.nowMs, wallMs: () => this.wallMs },
      timers: {
        after: (_ms, callback) => {
          this.timer.resolve(callback);
          return { cancel: ignore };
        },
        soon: (callback) => callback(),
      },
      onFatal: (error) => assert.fail(String(error)),
    });
    kv.compaction = this.compactor;
  }

  /** Fires the compactor's timer once per second, and waits until it has set the next one. */
  async run(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      const fire = await this.timer.promise;
      this.timer = new Signal();
      this.nowMs += 1000;
      fire();
      await this.timer.promise;
    }
  }

  async put(keyOf: KeyOf, all: readonly number[], bytes: number): Promise<void> {
    const value = Buffer.alloc(bytes, 1);
    const step = Math.ceil(MiB / bytes);
    for (let from = 0; from < all.length; from += step) {
      const batch = this.kv.batch();
      for (const number of all.slice(from, from + step)) batch.put(keyOf(number), value);
      await batch.write();
    }
  }

  remove(keyOf: KeyOf, all: readonly number[]): Promise<void> {
    const batch = this.kv.batch();
    for (const number of all) batch.del(keyOf(number));
    return batch.write();
  }

  /** The size of the tables, which excludes files that LevelDB is about to delete. */
  tableBytes(): Promise<number> {
    return this.kv.sizeOf(Buffer.from("!"), Buffer.from("~"));
  }

  hasBytes(bytes: Buffer): boolean {
    return readdirSync(this.path).some((name) =>
      readFileSync(join(this.path, name)).includes(bytes),
    );
  }

  async assertBelow(bytes: number): Promise<void> {
    const found = await this.tableBytes();
    assert.ok(found < bytes, `${found} bytes`);
  }
}

class Signal<T> {
  resolve!: (value: T) => void;
  readonly promise = new Promise<T>((resolve) => {
    this.resolve = resolve;
  });
}

for (const [name, keyOf, count, bytes] of [
  ["large rows", ordered, 16, 500 * KiB],
  ["small rows under random keys", hashed, 8000, 500],
] as const) {
  test(`a quiet store frees the space of ${name}`, async (t) => {
    const store = await Store.create(t);
    await store.put(keyOf, numbers(0, count), bytes);
    await store.run(30);
    await store.remove(keyOf, numbers(0, count));
    await store.run(15);
    await store.assertBelow((count * bytes) / 10);
  });
}

test("rows that were written and deleted within one write buffer are freed", async (t) => {
  const store = await Store.create(t, constants.writeBufferBytes);
  await store.put(ordered, numbers(0, 64), 64 * KiB);
  await store.remove(ordered, numbers(0, 64));
  await store.run(15);
  assert.ok((await store.kv.diskBytes()) < 400 * KiB);
});

for (const isLowOnSpace of [false, true]) {
  const when = isLowOnSpace ? "low on space" : "quiet";
  test(`a store that is ${when} frees rows whose deletion is pending during a survey`, async (t) => {
    const store = await Store.create(t);
    await store.put(ordered, numbers(0, 128), 64 * KiB);
    await store.run(30);
    store.isLowOnSpace = isLowOnSpace;
    const batch = store.kv.batch();
    await store.put(results, [0], 10);
    for (const number of numbers(0, 128)) batch.del(ordered(number));
    await store.run(6);
    await batch.write();
    await store.run(15);
    await store.assertBelow(400 * KiB);
  });
}

test("rows that were deleted before a restart are freed, and others are kept", async (t) => {
  const store = await Store.create(t);
  await store.put(results, numbers(0, 64), 64 * KiB);
  await store.put(ordered, numbers(0, 100), 100);
  await store.remove(results, numbers(0, 64));
  await store.kv.close();
  await store.open();
  await store.run(15);
  await store.assertBelow(400 * KiB);
  assert.ok((await store.kv.getMany(numbers(0, 100).map(ordered))).every(Boolean));
});

test("a few large rows among many small ones are freed", async (t) => {
  const store = await Store.create(t);
  const isLarge = (number: number) => number % 500 === 0;
  const all = numbers(0, 5000);
  await store.put(ordered, all, 20);
  await store.put(ordered, all.filter(isLarge), 500 * KiB);
  await store.run(30);
  await store.remove(ordered, all.filter(isLarge));
  await store.run(15);
  await store.assertBelow(500 * KiB);
});

test("a store that only grows is never compacted, even after a restart", async (t) => {
  const store = await Store.create(t);
  for (let round = 0; round < 4; round++) {
    await store.put(ordered, numbers(32 * round, 32 * round + 32), 64 * KiB);
    await store.run(5);
  }
  await store.kv.close();
  await store.open();
  await store.run(30);
  assert.equal(store.compactedBytes, 0);
});

test("only the range of the deleted rows is compacted, and only once", async (t) => {
  const store = await Store.create(t);
  await store.put(ordered, numbers(0, 128), 64 * KiB);
  await store.run(30);
  await store.remove(ordered, numbers(40, 72));
  await store.run(60);
  assert.ok(store.compactedBytes < 3 * MiB, `${store.compactedBytes} bytes`);
  await store.assertBelow(6.5 * MiB);
});

test("a busy store whose rows expire levels off", async (t) => {
  const store = await Store.create(t, 8 * MiB);
  for (let round = 0; round < 10; round++) {
    await store.put(ordered, numbers(9 * round, 9 * round + 9), 512 * KiB);
    if (round > 0) await store.remove(ordered, numbers(9 * round - 9, 9 * round));
    await store.run(5);
    await store.assertBelow(24 * MiB);
  }
});

for (const trigger of ["low free space", "an operator"]) {
  test(`${trigger} frees garbage that is otherwise too sparse`, async (t) => {
    const store = await Store.create(t);
    const all = numbers(0, 4000);
    await store.put(ordered, all, KiB);
    await store.run(30);
    await store.remove(
      ordered,
      all.filter((number) => number % 16 === 8),
    );
    if (trigger === "an operator") store.compactor.start();
    else store.isLowOnSpace = true;
    await store.run(6);
    assert.equal(store.compactor.isRunning, false);
    await store.assertBelow(3950 * KiB);
  });
}

test("a store can be closed in the middle of a compaction", async (t) => {
  const store = await Store.create(t);
  await store.put(ordered, numbers(0, 32), 64 * KiB);
  const closed = new Signal<Promise<void>>();
  store.onCompact = () => {
    if (store.compactedBytes > 0) setImmediate(() => closed.resolve(store.kv.close()));
  };
  store.compactor.start();
  void store.run(1);
  await closed.promise;
});

test("a range compaction finishes despite continuous writes", async (t) => {
  const path = mkdtempSync(join(tmpdir(), "quorumq-compact-"));
  const writeBufferBytes = constants.writeBufferBytesMin;
  const kv = await createLevelKv(path, { createIfMissing: true, writeBufferBytes });
  t.after(() => kv.close().finally(() => rmSync(path, { recursive: true })));
  let number = 1000;
  const write = (): Promise<void> => {
    const batch = kv.batch();
    for (const prefix of "IPR")
      batch.put(Buffer.from(prefix + number++), Buffer.alloc(writeBufferBytes / 2));
    return batch.write();
  };
  for (let piece = 0; piece < 3; piece++) {
    for (let i = 0; i < 8; i++) await write();
    let isOver = false;
    const compacted = kv.compact(Buffer.from("P"), Buffer.from("Q")).then(() => {
      isOver = true;
    });
    for (let i = 0; i < 100 && !isOver; i++) await write();
    await compacted;
  }
  // For each piece: a round for older tables, one for the first capped ones, and one that finds nothing.
  const rounds =
    readFileSync(join(path, "LOG"), "latin1").split("Manual compaction at level-0").length - 1;
  assert.ok(rounds >= 3 && rounds <= 4 * 3, `${rounds} rounds`);
});

test("a single deleted row leaves the files within a week, also across a restart", async (t) => {
  const store = await Store.create(t);
  const secret = Buffer.from("a payload that must go");
  const batch = store.kv.batch();
  batch.put(ordered(5000), secret);
  await batch.write();
  await store.put(ordered, numbers(0, 4000), KiB);
  await store.run(30);
  await store.remove(ordered, [5000]);
  await store.run(30);
  await store.kv.close();
  await store.open();
  store.wallMs = constants.compactAllMs - 1;
  await store.run(30);
  assert.deepEqual([store.hasBytes(secret), store.erasures], [true, 0]);
  store.wallMs++;
  store.isLowOnSpace = true;
  await store.run(10);
  assert.equal(store.erasures, 0);
  store.isLowOnSpace = false;
  await store.run(30);
  assert.deepEqual([store.hasBytes(secret), store.erasures], [false, 1]);
});
