import assert from "node:assert/strict";
import { existsSync, writeFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { createLevelKv } from "../../../../../src/engine/storage/level/level-kv.ts";
import { createLevelStoreCopier } from "../../../../../src/engine/storage/level/level-store-copy.ts";
import { createNodeFiles } from "../../../../../src/engine/storage/node-files.ts";
import { storeCopySuite } from "../../../../contract/store-copy-suite.ts";

storeCopySuite("LevelDB", async () => {
  const root = await mkdtemp(join(tmpdir(), "qq-copy-"));
  return {
    copier: createLevelStoreCopier(createNodeFiles()),
    live: join(root, "live"),
    made: join(root, "made"),
    openStore: (path, createIfMissing) =>
      createLevelKv(path, { createIfMissing, writeBufferBytes: 1024 * 1024 }),
    exists: existsSync,
    cleanUp: () => rm(root, { recursive: true, force: true }),
  };
});

test("a copy captures the journal without reading it on the event loop", async (t) => {
  const root = await mkdtemp(join(tmpdir(), "qq-copy-"));
  t.after(() => rm(root, { recursive: true, force: true }));
  const live = join(root, "live");
  await (await createLevelKv(live, { createIfMissing: true })).close();
  const journal = join(live, "JOURNAL");
  writeFileSync(journal, "before");
  const files = createNodeFiles();
  const { mock } = t.mock.method(files, "readSync");
  const copy = createLevelStoreCopier(files).copy(live);
  assert.ok(mock.calls.every((call) => call.arguments[0] !== journal));
  await copy.captured;
  writeFileSync(journal, "after!");
  assert.equal(String(await copy.read({ name: "JOURNAL", bytes: 6 }, 2, 10)), "fore");
  copy.close();
});
