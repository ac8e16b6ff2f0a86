import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../../../src/common/base/constants/index.ts";
import type { Logger } from "../../../../src/common/base/effects.ts";
import {
  MemoryMonitor,
  type MemoryReport,
} from "../../../../src/server/monitoring/memory-monitor.ts";
import type { PeerRequest } from "../../../../src/server/router/remote/rpc-client.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

/** A process with a heap of 100 MiB and 200 MiB of memory. Its sizes are in MiB. */
class Process {
  readonly effects = new ManualEffects();
  live = 10;
  resident = 20;
  garbage = 0;
  collections = 0;
  isCritical = false;
  readonly reasons: (string | null)[] = [];
  readonly reports: MemoryReport[] = [];
  readonly monitor = new MemoryMonitor({
    clock: this.effects.clock,
    timers: this.effects.timers,
    logger: { warn: () => undefined, info: () => undefined } as unknown as Logger,
    nodeId: "n1",
    limits: { heapBytes: 100 * MiB, memoryBytes: 200 * MiB },
    probe: {
      read: () => ({
        liveHeapBytes: (this.live + this.garbage) * MiB,
        residentBytes: (this.resident + this.garbage) * MiB,
      }),
      collect: () => {
        this.garbage = 0;
        this.collections++;
      },
      close: () => undefined,
    },
    setPressure: (reason, isCritical) => {
      this.reasons.push(reason);
      this.isCritical = isCritical;
    },
    report: (report) => this.reports.push(report),
  });

  /** Returns why work is rejected a second after the change, or null. */
  after(change: Partial<Pick<Process, "live" | "resident" | "garbage">>): string | null {
    Object.assign(this, change);
    this.effects.advance(1000);
    return this.reasons.at(-1) ?? null;
  }
}

test("work is rejected from the heap's high mark until its low mark, with a warning", () => {
  const node = new Process();
  assert.equal(node.after({ live: 69 }), null);
  assert.match(node.after({ live: 70 }) ?? "", /^node n1 is low on memory \(heap: 70 of 100 MiB\)/);
  assert.equal(node.monitor.warnings[0]?.kind, "low_memory");
  assert.notEqual(node.after({ live: 65 }), null);
  assert.equal(node.after({ live: 64 }), null);
  assert.deepEqual([node.reasons.length, node.monitor.warnings], [2, []]);
});

test("resident memory has marks of its own, and is not reported to other members", () => {
  const node = new Process();
  assert.match(node.after({ resident: 181 }) ?? "", /resident: 181 of 200 MiB/);
  assert.notEqual(node.after({ resident: 172 }), null);
  assert.equal(node.after({ resident: 169 }), null);
  assert.deepEqual(node.reports, []);
});

test("pressure is critical above a further mark of the heap or of resident memory", () => {
  const node = new Process();
  const changes = [{ live: 80 }, { live: 86 }, { live: 80 }, { resident: 191 }];
  const seen = changes.map((change) => node.after(change) !== null && node.isCritical);
  assert.deepEqual(seen, [false, true, false, true]);
  assert.equal(node.reports.at(-1)?.isCritical, true);
});

test("garbage is collected and rejects nothing", () => {
  const node = new Process();
  node.after({ garbage: 170 });
  assert.deepEqual([node.collections, node.reasons], [1, []]);
});

test("lasting pressure forces few collections, and ends in an idle process whose objects died", () => {
  const node = new Process();
  node.after({ live: 80 });
  node.effects.advance(120_000);
  assert.ok(node.collections <= 12, `${node.collections} collections`);
  node.after({ live: 10, garbage: 70 });
  node.effects.advance(20_000);
  assert.equal(node.after({}), null);
});

test("during lasting pressure, garbage that nears the memory limit is collected at once", () => {
  const node = new Process();
  node.after({ live: 80, resident: 160 });
  node.effects.advance(60_000);
  for (let i = 0; i < 5; i++) {
    node.after({ garbage: 15 });
    assert.equal(node.garbage, 0);
  }
});

test("a leader rejects work for as long as a follower reports a full heap", () => {
  const [leader, follower] = [new Process(), new Process()];
  follower.after({ live: 80 });
  const body = Buffer.from(JSON.stringify(follower.reports[0]));
  leader.monitor.handleRequest({ body, reply: () => true } as unknown as PeerRequest);
  assert.match(leader.after({}) ?? "", /heap: 80 of 100 MiB/);
  leader.effects.advance(2000);
  assert.equal(leader.after({}), null);
});
