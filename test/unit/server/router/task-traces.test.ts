import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { Grant } from "../../../../src/common/base/task/grant.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { TracedBatch } from "../../../../src/common/base/task-tracer.ts";
import { TaskTraces } from "../../../../src/server/router/task-traces.ts";

const parentOf = (n: number, flags = "01") =>
  `00-${"a".repeat(32)}-${(n + 1).toString(16).padStart(16, "0")}-${flags}`;
const extrasOf = (traceParent: string) => encodeMetadata({ traceParent, webhook: "http://a" });
const done = { tasks: 2, accepted: 1, durationMs: 5 };

function traced(): { readonly traces: TaskTraces; readonly works: TracedBatch[] } {
  const works: TracedBatch[] = [];
  return { traces: new TaskTraces({ record: (work) => works.push(work) }), works };
}

/** A grant of one task for each trace. */
function grantOf(...parents: string[]): Grant {
  const ids = Buffer.alloc(16 * parents.length);
  for (const i of parents.keys()) ids.writeUInt32BE(i + 1, 16 * i);
  const metadata = parents.map(extrasOf);
  return { queue: "mail", count: parents.length, ids, metadata } as Partial<Grant> as Grant;
}

test("a batch is reported with its recorded traces, each once", () => {
  const { traces, works } = traced();
  const batch = traces.batch("create");
  for (const text of [parentOf(0), parentOf(0), parentOf(1), parentOf(2, "00"), "nonsense"]) {
    batch.add("mail", extrasOf(text));
  }
  batch.add("mail", null);
  batch.end(done);
  const { rejected: refused, queue, traces: names } = works[0] ?? {};
  assert.deepEqual(
    { refused, queue, names },
    { refused: 1, queue: "mail", names: [parentOf(0), parentOf(1)] },
  );
});

test("a batch without a recorded trace is not reported", () => {
  const { traces, works } = traced();
  const batch = traces.batch("create");
  batch.add("mail", extrasOf(parentOf(0, "00")));
  batch.end(done);
  assert.deepEqual(works, []);
});

test("a settle joins the traces of the claimed tasks that it settles", () => {
  const { traces, works } = traced();
  const grant = grantOf(parentOf(0), parentOf(1), parentOf(2, "00"));
  traces.claimed([grant], 3);
  assert.deepEqual(works[0]?.traces, [parentOf(0), parentOf(1)]);
  const batch = traces.batch("settle");
  traces.settled(grant.ids, 16, batch);
  traces.settled(grant.ids, 32, batch);
  batch.end(done);
  assert.deepEqual(works[1]?.traces, [parentOf(1)]);
  const again = traces.batch("settle");
  traces.settled(grant.ids, 16, again);
  again.end(done);
  assert.equal(works.length, 2);
});

test("the remembered traces and the traces per span are bounded", () => {
  const { traces, works } = traced();
  const all = Array.from({ length: constants.tracedClaims + 1 }, (_, i) => parentOf(i));
  const grant = grantOf(...all);
  traces.claimed([grant], 3);
  assert.equal(works[0]?.traces.length, constants.spanTraces);
  const batch = traces.batch("settle");
  traces.settled(grant.ids, 0, batch);
  batch.end(done);
  assert.equal(works.length, 1);
});
