import assert from "node:assert/strict";
import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mock, test } from "node:test";
import { createNodeFiles } from "../../../../src/engine/storage/node-files.ts";

test("directories are synced on every platform but Windows", (t) => {
  const root = fs.mkdtempSync(join(tmpdir(), "quorumq-"));
  const { platform: own } = process;
  const fsync = mock.method(fs, "fsyncSync");
  syncBuiltinESMExports();
  t.after(() => {
    Object.defineProperty(process, "platform", { value: own });
    mock.restoreAll();
    syncBuiltinESMExports();
    fs.rmSync(root, { recursive: true });
  });
  const files = createNodeFiles();
  for (const [platform, syncs] of Object.entries({ linux: 2, darwin: 2, win32: 0 })) {
    Object.defineProperty(process, "platform", { value: platform });
    fsync.mock.resetCalls();
    files.makeDirectorySync(join(root, platform));
    files.syncDirectorySync(root);
    assert.equal(fsync.mock.callCount(), syncs, platform);
  }
});
