/** Routes that claim tasks. They are hot, so they use callbacks instead of promises. */

import type Type from "typebox";
import { claimedTaskSchema } from "../../../../common/api/schemas/tasks.ts";
import {
  claimTaskBody,
  claimTasksBody,
  taskListSchema,
} from "../../../../common/api/schemas/workers.ts";
import { constants, KiB } from "../../../../common/base/constants/index.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import type { Slices } from "../../../../common/base/fair-scheduler.ts";
import type { Grant } from "../../../../common/base/task/grant.ts";
import { payloadBytesOf } from "../../../../common/base/task/grant.ts";
import { formatTaskId } from "../../../../common/base/task/id.ts";
import type { Identity } from "../../../auth/authenticator.ts";
import {
  type HttpDeps,
  isDisconnected,
  originOfRequest,
  sendError,
  tooManyBodies,
  tryHoldBody,
} from "../context.ts";
import { clampOrDefault, waitMsOf } from "../fields.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import type { TaskSerializer } from "../task-json.ts";

const defaultBatchCount = 10;

/** The length of JSON that one slice serializes, in under a millisecond. */
const stepChars = 64 * KiB;

const route = routeFactory(routeTags.workers);

const common = {
  role: "worker",
  scope: "codeq:claim",
  queues: "allowed",
  alternative: [204, "No task became ready within the wait"],
} as const;

export const claimRoutes = [
  route({
    id: "claimTask",
    endpoint: "POST /tasks/claim",
    summary: "Claim a task under a lease",
    ...common,
    body: claimTaskBody,
    example: { queues: ["mail"], waitSeconds: 10, leaseSeconds: 60 },
    response: [200, claimedTaskSchema, "The claimed task"],
    respond: (call) => claim(call, false),
  }),
  route({
    id: "claimTasks",
    endpoint: "POST /tasks/claim/bulk",
    summary: "Claim several tasks under leases",
    ...common,
    body: claimTasksBody,
    example: { queues: ["mail"], count: 100, waitSeconds: 10 },
    response: [200, taskListSchema, "The claimed tasks"],
    respond: (call) => claim(call, true),
  }),
];

function claim(
  call: HttpCall<unknown, Type.Static<typeof claimTasksBody>>,
  isBatch: boolean,
): void {
  const { context, identity, request, reply, body } = call;
  const waitMs = waitMsOf(body.waitSeconds ?? 0, constants.claimWaitSecondsMax);
  // A value below 1 leaves the duration unspecified: codeQ's clients send 0.
  const usesDefaultLease = (body.leaseSeconds ?? 0) < 1;
  const { leaseSecondsDefault } = context.options;
  const claimRequest = {
    tenant: call.tenant,
    queues: queuesOf(identity, body.queues),
    count: isBatch ? clampOrDefault(body.count, constants.claimTasks, defaultBatchCount) : 1,
    bytesMax: call.deps.router.nodeBudget.buffers.claimHttpBytes,
    leaseMs:
      clampOrDefault(body.leaseSeconds, constants.leaseSecondsMax, leaseSecondsDefault) * 1000,
    usesDefaultLease,
    workerId: body.workerId ?? identity.subject,
    waitMs,
  };
  const onFinished = call.deps.workers.claimStarted(claimRequest, () => originOfRequest(request));
  let isDone = false;
  const handle = call.deps.router.claim(claimRequest, (outcome) => {
    isDone = true;
    onFinished(false);
    if (outcome.kind === "failed") sendError(context, call, outcome.error);
    else if (outcome.kind === "granted") sendTasks(call, outcome.grants, isBatch);
    else reply.code(204).send();
  });
  if (waitMs === 0) return;
  request.waitMs = waitMs;
  const cancel = () => {
    // `close` also follows every response, when there is nothing left to cancel.
    if (isDone) return;
    isDone = true;
    handle.cancel();
    onFinished(true);
  };
  reply.raw.once("close", cancel);
  if (isDisconnected(reply)) cancel();
}

/** @throws QueueError permission_denied */
function queuesOf(identity: Identity, named: readonly string[] = []): readonly string[] | null {
  if (named.length > 0) return named;
  if (identity.queues === null) return null;
  if (identity.queues.size > 0) return [...identity.queues];
  throw new QueueError("permission_denied", "the token allows no queue");
}

function sendTasks(call: HttpCall, grants: readonly Grant[], isBatch: boolean): void {
  const { context, deps, request, reply } = call;
  if (!tryHoldBody(context, request, reply, payloadBytesOf(grants))) {
    for (const grant of grants) release(deps, grant);
    sendError(context, call, tooManyBodies);
    return;
  }
  const serializer = serializeTasks(call.json, grants, isBatch);
  const slice = (): boolean => {
    if (isDisconnected(reply)) {
      for (const grant of grants) release(deps, grant);
      return true;
    }
    const { done, value: body } = serializer.next();
    if (!done) return false;
    recordHolder(call, grants);
    context.responses.sendJson(reply, 200, body);
    return true;
  };
  // Most responses are short and need no time slice of their own.
  if (!slice()) deps.router.scheduler.run(call.tenant, request.raw.socket, slice);
}

function recordHolder({ deps, request }: HttpCall, grants: readonly Grant[]): void {
  const origin = originOfRequest(request);
  for (const { tenant, ids, count, leaseToken, workerId } of grants) {
    for (let i = 0; i < count; i++) {
      deps.holders.record({ tenant, id: formatTaskId(ids, i * 16), leaseToken, workerId }, origin);
    }
  }
}

/**
 * Serializes the response. It yields between slices, because every payload is validated as JSON, and
 * each slice encodes its own part.
 */
function* serializeTasks(
  json: TaskSerializer,
  grants: readonly Grant[],
  isBatch: boolean,
): Slices<string | Buffer> {
  const chunks: Buffer[] = [];
  let text = isBatch ? '{"tasks":[' : "";
  let comma = "";
  for (const grant of grants) {
    for (let i = 0; i < grant.count; i++) {
      if (text.length > stepChars) {
        chunks.push(Buffer.from(text));
        text = "";
        yield;
      }
      text += comma + json.granted(grant, i);
      comma = ",";
    }
  }
  if (isBatch) text += "]}";
  return chunks.length === 0 ? text : Buffer.concat([...chunks, Buffer.from(text)]);
}

/** Releases the tasks that a client will not receive. */
function release({ router, logger }: HttpDeps, grant: Grant): void {
  const batch = router.settleBatch(grant.tenant, grant.workerId, "always");
  for (let i = 0; i < grant.count; i++) batch.release(grant.ids, i * 16, grant.leaseToken);
  batch.send((results) => {
    // If the release fails, the lease simply expires.
    const error = results.error(0);
    if (error !== undefined) logger.debug("could not release a task", { code: error.code });
  });
}
