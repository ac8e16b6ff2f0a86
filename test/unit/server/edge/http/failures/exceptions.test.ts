/** The exceptions of attempts, from the request to the store and back. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  encodeNack,
  encodeResultBatch,
  SettleFrame,
} from "../../../../../../src/common/api/protobuf/settle-coder.ts";
import { findArm } from "../../../../../../src/common/api/protobuf/wire.ts";
import {
  boundException,
  exceptionBounds,
} from "../../../../../../src/common/base/task/exception.ts";
import {
  addException,
  encodeException,
  readExceptions,
} from "../../../../../../src/engine/queue/state/task-exceptions.ts";
import { Api, type Task, thrownAt } from "./api.ts";

const withCauses = { ...thrownAt(7), causes: [{ type: "Error", message: "ECONNRESET" }] };

test("each attempt keeps its exception, through a crash and a checkpoint", async () => {
  const api = await Api.start();
  const id = await api.create("mail", { maxAttempts: 4 });
  const thrown = [withCauses, thrownAt(8), undefined, withCauses];
  for (const [i, exception] of thrown.entries()) {
    await api.nack("mail", exception);
    await api.restart(i % 2 === 0 ? "clean" : "crash");
    assert.deepEqual((await api.get(id)).exception, exception);
  }
  const { state, attemptHistory } = await api.get(id);
  assert.deepEqual([state, attemptHistory?.map(({ exception }) => exception)], ["failed", thrown]);
});

test("a permanent failure keeps its exception, and the result shows it", async () => {
  const api = await Api.start();
  const id = await api.create("mail");
  await api.run("mail", "result", { state: "failed", error: "no", exception: withCauses, cost: 3 });
  const { task } = await api.call<{ task: Task }>("GET /tasks/:id/result", { params: { id } });
  assert.deepEqual(task.exception, withCauses);
});

test("after a retry or a success, only the history has the exception", async () => {
  const api = await Api.start();
  const id = await api.create("mail");
  await api.fail("mail", withCauses);
  await api.call("POST /tasks/change", { body: { action: "retry", ids: [id] } });
  assert.equal((await api.get(id)).exception, undefined);
  await api.complete("mail");
  const { exception, attemptHistory } = await api.get(id);
  assert.deepEqual([exception, attemptHistory?.[0]?.exception], [undefined, withCauses]);
});

test("the origin of a dead letter's copy keeps its exception", async () => {
  const api = await Api.start();
  await api.call("PUT /queues/:queue", {
    params: { queue: "mail" },
    body: { deadLetterQueue: "lost" },
  });
  await api.create("mail", { maxAttempts: 1 });
  await api.nack("mail", withCauses);
  const [copy] = await api.list({ queue: "lost" });
  assert.deepEqual((await api.get(copy?.tags?.[0] ?? "")).exception, withCauses);
});

test("an exception is rejected where no attempt fails", async () => {
  const api = await Api.start();
  const params = { id: await api.create("mail") };
  for (const [route, fields] of [
    ["nack", { postpone: true, delaySeconds: 1 }],
    ["result", { state: "completed" }],
  ] as const) {
    const body = { ...fields, exception: withCauses };
    const response = await api.send(`POST /tasks/:id/${route}`, { params, body });
    assert.deepEqual(
      [response.status, (response.body as { field: string }).field],
      [400, "exception"],
    );
  }
});

test("a batch of results truncates exceptions rather than rejecting them", async () => {
  const api = await Api.start();
  const id = await api.create("mail");
  const exception = {
    message: "half a pair: \ud83d",
    stack: "x".repeat(100_000),
    causes: Array(500).fill(thrownAt(1)),
  };
  await api.settleMany("mail", 1, { state: "failed", error: "no", exception });
  const { message, stack = "", causes } = (await api.get(id)).exception ?? {};
  assert.deepEqual([message, causes], ["half a pair: \ufffd", Array(5).fill(thrownAt(1))]);
  assert.ok(stack.length <= exceptionBounds.error.stack);
});

test("long texts keep both ends and whole characters", () => {
  for (const filler of ["x", "é", "😀"]) {
    const stack = `first ${filler.repeat(100_000)} last`;
    const bounded = boundException({ stack, causes: Array(9).fill({ stack }) });
    assert.match(bounded?.stack ?? "", /^first [^\ufffd]*\[truncated\][^\ufffd]* last$/u);
    assert.ok(Buffer.byteLength(bounded?.stack ?? "") <= exceptionBounds.error.stack);
    assert.equal(bounded?.causes?.length, exceptionBounds.causes);
    assert.deepEqual(boundException(bounded ?? {}), bounded);
  }
  assert.equal(boundException({ type: "", causes: [] }), null);
});

test("a task stores equal exceptions once, and drops the oldest beyond its bound", () => {
  let row: Buffer | undefined;
  const add = (text: string, number: number) => {
    const added = addException(row, encodeException({ stack: text.repeat(8000) }), number);
    row = added.row ?? row;
    return added.number;
  };
  assert.deepEqual([add("a", 0), add("b", 1), add("a", 2), add("a", 3)], [0, 1, 0, 0]);
  assert.equal(readExceptions(row).size, 2);
  for (const [i, text] of [..."cdefghi"].entries()) add(text, 4 + i);
  assert.deepEqual([...readExceptions(row).keys()], [0, 4, 5, 6, 7, 8, 9, 10]);
});

test("results and nacks carry an exception over gRPC", () => {
  const taskId = "01890a5d-ac96-774b-bcce-b30209900000";
  const failed = { taskId, leaseToken: 1, status: "FAILED", result: null, error: "no" } as const;
  const read = (bytes: Buffer) => {
    const frame = new SettleFrame(
      bytes,
      findArm(bytes, () => true),
    );
    return Array.from({ length: frame.count }, () => frame.next() && frame.exception);
  };
  assert.deepEqual(read(encodeResultBatch([{ ...failed, exception: withCauses }, failed])), [
    withCauses,
    null,
  ]);
  assert.deepEqual(
    read(encodeNack(taskId, 1, { delaySeconds: 0, reason: "", exception: withCauses })),
    [withCauses],
  );
});
