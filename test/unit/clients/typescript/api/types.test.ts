/** The types that a definition gives to each call. The compiler checks this file; nothing is sent. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type } from "arktype";
import * as v from "valibot";
import { z } from "zod";
import {
  type Client,
  defineTask,
  type TaskPayloadOf,
  type TaskResultOf,
} from "../../../../../src/clients/typescript/index.ts";

type Same<A, B> =
  (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
const same = <A, B>(_proof: Same<A, B>) => undefined;

const withZod = defineTask({
  name: "zod",
  payload: z.object({ size: z.string().transform(Number), unit: z.string().default("px") }),
  result: z.object({
    at: z.string().transform((text) => new Date(text)),
    kind: z.enum(["a", "b"]),
  }),
  options: { fairnessKey: ({ unit }) => unit, backoffSeconds: "1m" },
  handler: async (payload) => {
    same<typeof payload, { size: number; unit: string }>(true);
    return { at: "2026-01-01", kind: "a" };
  },
});
const withValibot = defineTask({
  name: "valibot",
  payload: v.objectAsync({
    size: v.pipeAsync(
      v.string(),
      v.transformAsync(async (s) => s.length),
    ),
  }),
  result: v.pipe(v.string(), v.transform(Number)),
  handler: ({ size }) => size.toFixed(),
});
const withArkType = defineTask({
  name: "arktype",
  payload: type({ size: "string.numeric.parse" }),
  result: type({ url: "string" }),
  handler: ({ size }) => ({ url: size.toFixed() }),
});
const inferred = defineTask({
  name: "inferred",
  handler: async (payload: { readonly n: number }) => ({ twice: payload.n * 2 }),
});
const bare = defineTask({ name: "bare" });
const publish = defineTask({
  name: "publish",
  payload: z.object({}),
  after: { video: withArkType },
  handler: (_payload, { results }) => results.video.url,
});

same<TaskPayloadOf<typeof withZod>, { size: string; unit?: string | undefined }>(true);
same<TaskResultOf<typeof withZod>, { at: Date; kind: "a" | "b" }>(true);
same<TaskPayloadOf<typeof withValibot>, { size: string }>(true);
same<TaskResultOf<typeof withValibot>, number>(true);
same<TaskPayloadOf<typeof withArkType>, { size: string }>(true);
same<TaskPayloadOf<typeof inferred>, { readonly n: number }>(true);
same<TaskResultOf<typeof inferred>, { twice: number }>(true);
same<TaskResultOf<typeof publish>, string>(true);
same<TaskResultOf<typeof bare>, unknown>(true);

function definitions() {
  const result = z.object({ url: z.string() });
  // @ts-expect-error The handler omits a field of the result.
  defineTask({ name: "a", result, handler: () => ({}) });
  // @ts-expect-error The handler returns another type.
  defineTask({ name: "a", result, handler: async (_payload) => ({ url: 7 }) });
  // @ts-expect-error BullMQ's name of an option.
  defineTask({ name: "a", options: { attempts: 3 } });
  // @ts-expect-error Not a duration.
  defineTask({ name: "a", options: { backoffSeconds: "soon" } });
}

async function enqueues({ tasks }: Client) {
  const handle = await tasks.enqueue(withZod, { size: "7" }, { delaySeconds: "1h30m" });
  same<Awaited<ReturnType<typeof handle.result>>, { at: Date; kind: "a" | "b" }>(true);
  same<Awaited<ReturnType<typeof handle.get>>["payload"]["size"], string>(true);
  (await tasks.handle(withValibot, handle.id).result()).toFixed();
  await tasks.enqueue(bare);
  // @ts-expect-error The schema's output is not its input.
  await tasks.enqueue(withZod, { size: 7 });
  // @ts-expect-error The payload lacks a field.
  await tasks.enqueue(withArkType, {});
  // @ts-expect-error The payload is missing.
  await tasks.enqueue(inferred);
  // @ts-expect-error It needs a workflow.
  await tasks.enqueue(publish, {});
  await tasks.enqueueMany([inferred.with({ n: 1 }), { queue: "a", payload: 1, priority: 2 }]);
  for await (const outcome of tasks.enqueueMany([inferred.with({ n: 1 })])) {
    if (outcome.kind === "created") (await outcome.handle.result()).twice.toFixed();
  }
}

async function schedulesAndWorkflows({ schedules, workflows }: Client) {
  await schedules.set("a", inferred.with({ n: 1 }), { everySeconds: "1d" });
  await schedules.set("a", { queue: "a", payload: 1 }, { cron: "@daily" });
  // @ts-expect-error The payload has another type.
  await schedules.set("a", inferred.with({ n: "1" }), { cron: "@daily" });
  // @ts-expect-error It needs a workflow.
  await schedules.set("a", publish.with({}), { cron: "@daily" });
  const [video, last] = [withArkType.with({ size: "1" }), publish.with({})];
  const workflow = await workflows.create({
    tasks: {
      video,
      last,
      note: bare.with({}, { after: ["last", { name: "video", onFailure: "run" }] }),
      plain: { queue: "a", payload: 1, after: ["note"] },
    },
  });
  same<Awaited<ReturnType<typeof workflow.tasks.last.result>>, string>(true);
  // @ts-expect-error `video` is missing.
  await workflows.create({ tasks: { last } });
  // @ts-expect-error `video` has another result.
  await workflows.create({ tasks: { video: inferred.with({ n: 1 }), last } });
  // @ts-expect-error `vidoe` is missing.
  await workflows.create({ tasks: { video, note: bare.with({}, { after: ["vidoe"] }) } });
}

test("a definition describes a task without validating it", () => {
  assert.ok([definitions, enqueues, schedulesAndWorkflows].every(Boolean));
  const task = withZod.with({ size: "7" }, { priority: 1 });
  assert.deepEqual(task, { definition: withZod, payload: { size: "7" }, options: { priority: 1 } });
});
