/** The fence follows the log, and its errors are reported. */
import { rejects } from "node:assert/strict";
import { describe, it } from "node:test";
import type { LogIndex, Term } from "../../../../src/common/base/brand.ts";
import { FenceWriter } from "../../../../src/engine/shard/replication/fence-writer.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../sim/clock.ts";

describe("fence writer", () => {
  it("close fails after a save that failed earlier, when nothing waited for it", async () => {
    const time = new ProcessTime(new MachineClock(new VirtualTime(), 0, 1));
    const fence = {
      load: () => ({ term: 0 as Term, index: 0 as LogIndex }),
      save: () => Promise.reject(new StorageError("io", "fdatasync failed")),
      saveSync: () => undefined,
      closeSync: () => undefined,
    };
    const writer = new FenceWriter({ fence, clock: time, timers: time, fatal: () => undefined });
    const index = 7 as LogIndex;
    writer.synced({ index, term: 1 as Term, type: "normal", data: Buffer.alloc(0) });
    await rejects(writer.close(), { code: "io" });
  });
});
