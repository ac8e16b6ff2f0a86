/**
 * After a failed write nothing may be acknowledged any more, and a restart must find everything
 * that was acknowledged.
 */
import assert from "node:assert/strict";
import { closeSync, openSync, rmSync, writeFileSync, writeSync } from "node:fs";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { createLevelEngine } from "../../../src/engine/storage/level/level-engine.ts";
import { createLevelKv } from "../../../src/engine/storage/level/level-kv.ts";
import { checkStoreLog } from "../../../src/engine/storage/level/store-log.ts";
import { createNodeFiles } from "../../../src/engine/storage/node-files.ts";
import { libfiu, mountPermission, optional, program, requires } from "../../prerequisites.ts";
import { type Child, Cleanup, lineOf, makeDirectory, mount, run, startChild } from "./machine.ts";
import { all, checkRows } from "./rows.ts";

const cleanup = new Cleanup();
const bytes = 1000;

const tmpfs = mountPermission(canMountTmpfs());
const loopDevice = optional(
  "permission to use loop devices",
  tmpfs.isPresent && run("losetup", "--find"),
);

afterEach(() => cleanup.run());

function canMountTmpfs(): boolean {
  const isMounted = mount(cleanup, join(makeDirectory(cleanup), "probe"), "-t", "tmpfs", "none");
  cleanup.run();
  return isMounted;
}

function startWriter(path: string, rows: number, env: Record<string, string> = {}): Child {
  const child = startChild("writer-child.ts", [path, String(rows), String(bytes)], env);
  cleanup.add(() => void child.process.kill("SIGKILL"));
  return child;
}

/** Rows that were acknowledged as durable to the child; none of them after its failure. */
function ackedOf(child: Child): Set<number> {
  const fatal = child.output.findIndex((line) => line.startsWith("fatal"));
  assert.ok(fatal >= 0, "the child failed");
  assert.equal(child.output[fatal], "fatal io");
  assert.deepEqual(child.output.slice(fatal + 1), ["late acks 0, fatals 1, refused"]);
  return new Set(child.output.slice(0, fatal).map((line) => Number(line.split(" ")[1])));
}

/**
 * After a restart the store must have all rows in `asked` (default: all acknowledged ones), and at most the one
 * write that failed.
 */
async function checkAfter(
  path: string,
  acked: ReadonlySet<number>,
  asked: Iterable<number> = acked,
): Promise<void> {
  const kv = await createLevelKv(path, { createIfMissing: false });
  checkStoreLog(createNodeFiles(), path);
  const found = checkRows(await kv.range(all), bytes);
  await kv.close();
  for (const i of asked) assert.ok(found.has(i), `row ${i} was acknowledged and is lost`);
  assert.ok(found.size <= acked.size + 1, `${found.size} rows, ${acked.size} acknowledged`);
}

describe("write errors", () => {
  it("ENOSPC: the first error is the last write", requires(tmpfs), async () => {
    const target = join(makeDirectory(cleanup), "full");
    assert.ok(mount(cleanup, target, "-t", "tmpfs", "-o", "size=3m", "none"));
    const child = startWriter(join(target, "db"), 100_000);
    await lineOf(child, /^acked 200$/);
    fill(join(target, "filler"));
    assert.deepEqual(await child.ended, { code: 74, signal: null });
    const acked = ackedOf(child);
    assert.ok(acked.size > 200);
    rmSync(join(target, "filler"));
    await checkAfter(join(target, "db"), acked);
  });

  it(
    "ENOSPC during a compaction: the store reopens once there is free space",
    requires(tmpfs),
    async () => {
      const target = join(makeDirectory(cleanup), "full");
      assert.ok(mount(cleanup, target, "-t", "tmpfs", "-o", "size=3m", "none"));
      const [path, filler] = [join(target, "db"), join(target, "filler")];
      const key = Buffer.from("k");
      const open = () =>
        createLevelEngine(createNodeFiles()).open(path, { createIfMissing: false });
      for (let round = 0; round < 50; round++) {
        const kv = await createLevelKv(path, { createIfMissing: round === 0 });
        const write = (value: Buffer) => {
          const batch = kv.batch();
          batch.put(key, value);
          return batch.write();
        };
        await write(Buffer.of(round));
        fill(filler);
        // A compaction starts a new log, even after a partially failed write.
        await Promise.allSettled([
          write(Buffer.alloc(20_000, 1)),
          kv.compact(key, Buffer.from("z")),
        ]);
        await kv.close();
        await open().then(
          (early) => early.close(),
          () => undefined,
        );
        rmSync(filler);
        const again = await open();
        assert.deepEqual(again.getSync(key), Buffer.of(round));
        await again.close();
      }
    },
  );

  it("fsync: after the first failure nothing is acknowledged", requires(...libfiu), async () => {
    const directory = makeDirectory(cleanup);
    const path = join(directory, "db");
    const control = join(directory, "fiu");
    const child = startWriter(path, 100_000, {
      LD_PRELOAD: libfiu.map(({ path }) => path).join(" "),
      FIU_CTRL_FIFO: control,
    });
    await lineOf(child, /^acked 100$/);
    const fault = "enable name=posix/io/sync/fdatasync,failinfo=5";
    assert.ok(run("fiu-ctrl", "-f", control, "-c", fault, String(child.process.pid)));
    assert.deepEqual(await child.ended, { code: 74, signal: null });
    await checkAfter(path, ackedOf(child));
  });

  it(
    "power cut: acknowledged rows survive, and nothing is acknowledged afterwards",
    requires(program("mkfs.ext4", "-V"), program("python3"), loopDevice),
    async () => {
      const directory = makeDirectory(cleanup);
      const [image, target] = [join(directory, "image"), join(directory, "disk")];
      writeFileSync(image, Buffer.alloc(48 * 1024 * 1024));
      assert.ok(run("mkfs.ext4", "-q", "-F", image));
      assert.ok(mount(cleanup, target, "-o", "loop", image));
      const child = startWriter(join(target, "db"), 100_000);
      await lineOf(child, /^acked 500$/);
      // The ioctl stops the disk first and its cache later. A sync between the two may succeed
      // without writing, which a real power cut would not allow. So only rows from before the ioctl
      // are checked.
      const before = child.output.map((line) => Number(line.split(" ")[1]));
      assert.ok(cutPower(target));
      assert.deepEqual(await child.ended, { code: 74, signal: null });
      const acked = ackedOf(child);
      assert.ok(acked.size > 500 && before.length > 500);
      assert.ok(run("umount", target));
      assert.ok(run("mount", "-o", "loop", image, target));
      await checkAfter(join(target, "db"), acked, before);
    },
  );
});

/** Writes until the disk is full. */
function fill(path: string): void {
  const fd = openSync(path, "w");
  try {
    for (const size of [65_536, 4096, 1]) {
      const chunk = Buffer.alloc(size, 1);
      for (let more = true; more;) more = tryWrite(fd, chunk);
    }
  } finally {
    closeSync(fd);
  }
}

function tryWrite(fd: number, chunk: Buffer): boolean {
  try {
    return writeSync(fd, chunk) > 0;
  } catch {
    return false; // ENOSPC is the intended result
  }
}

/** EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: the journal is not flushed either. */
function cutPower(target: string): boolean {
  const program = [
    "import fcntl, os, struct, sys",
    "fd = os.open(sys.argv[1], os.O_RDONLY)",
    "fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))",
  ].join("\n");
  return run("python3", "-c", program, target);
}
