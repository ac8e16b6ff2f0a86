/** Workflows whose tasks each need their own block, and the size of claims with many results. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { col, never } from "../../../../src/engine/queue/state/block.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import type { NewWorkflowTask } from "../../../../src/server/features/workflows/new-tasks.ts";
import { workflowId, workflowsOf } from "../../../../src/server/features/workflows/state.ts";
import { Engine } from "./engine.ts";

const tenant = "acme";
const nowMs = 1_000_000;

let lastCost = 0;

/** Returns a task whose cost gives it a block of its own. */
function keyedTask(name: string, after: NewWorkflowTask["after"] = []): NewWorkflowTask {
  const out = new ByteWriter(64);
  const task = {
    maxAttempts: 1,
    delayMs: 0,
    runAtMs: never,
    metadata: encodeMetadata({ fairnessKey: name, cost: ++lastCost }),
  };
  encodeTaskRecord(out, task, Buffer.from("1"), 0, 1);
  return { name, queue: "parts", priority: 0, delayMs: 0, after, record: out.finish() };
}

const keyedTasks = (count: number) => Array.from({ length: count }, (_, i) => keyedTask(`t${i}`));

function create(key: string, tasks: readonly NewWorkflowTask[]) {
  return {
    kind: "createWorkflow",
    tenant,
    key,
    options: { withinMs: 0, keepMs: 0 },
    tasks,
  } as const;
}

const newEngine = () => new Engine({ readAhead: { dueRows: 512, readyRows: 512 }, evictBytes: 0 });

test("the blocks of adjacent commands and milliseconds get distinct keys, also on replay", async () => {
  const engine = newEngine();
  const tasks = keyedTasks(300);
  await engine.run(nowMs, [create("a", tasks), create("b", tasks)]);
  await engine.run(nowMs + 1, [create("c", tasks)]);
  equal(engine.counts(tenant, "parts")["ready"], 900);
  const before = engine.exported();
  await engine.crash(false);
  deepEqual(engine.exported(), before);
  engine.check();
});

test("a task's size in a claim includes the names of its predecessors", async () => {
  const engine = newEngine();
  const name = "n".repeat(128);
  const join = keyedTask("join", [{ name, onFailure: "run" }]);
  await engine.run(nowMs, [create("a", [keyedTask(name), join])]);
  const [first, second] = workflowsOf(engine.state).find(workflowId(tenant, "a"))?.blocks ?? [];
  await engine.run(nowMs, [{ kind: "cancel", tenant, key: first?.key ?? "", offset: 0 }]);
  // The name, the id, the state and the error, each with a tag and a length.
  const resultBytes = 131 + 38 + 10 + 10 + 4;
  const size = engine.peek(second?.key ?? "")?.get(col.SIZE, 0) ?? 0;
  ok(size >= join.record.length + resultBytes, `${size} bytes`);
});
