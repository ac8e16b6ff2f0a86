/** HTTP routes that declare, change and read a single-shard queue. */

import type Type from "typebox";
import { writeGrantHead } from "../../../common/api/binary/grant.ts";
import { queueSettingsSchema } from "../../../common/api/schemas/queues.ts";
import { itemErrorJson } from "../../../common/api/wire-errors.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import { pickQueueSettings, type QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { hasBinaryBody } from "../../edge/http/body.ts";
import { originOfRequest } from "../../edge/http/context.ts";
import { requestedQueue } from "../../edge/http/fields.ts";
import { audited, holdResponse, inSlices } from "../../edge/http/handler-tools.ts";
import { editQueueSettings } from "../../edge/http/queue-settings.ts";
import { BinaryResponse, JsonText } from "../../edge/http/route.ts";
import { settingsResponse } from "../../edge/http/routes/queues.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { anyQueueUser, identityIn, nameOf, type QueueCall, queueRoute } from "./calls.ts";
import { closedQueue, unknownPriority } from "./check.ts";
import type { LoggedTransaction } from "./operations.ts";
import { isSingleShardQuery, queueReadQuery } from "./queries.ts";
import { checkValueKey, RequestConverter } from "./request.ts";
import {
  checkTransactionsBody,
  declareQueueBody,
  queueReadBody,
  queueReadSchema,
  transactionBody,
  transactionCheckSchema,
  transactionsBody,
  transactionsSchema,
} from "./schema.ts";
import { admittedBytesOf, sizeOfTransaction } from "./sizes.ts";
import type { ClaimedInQueue } from "./submission.ts";

export const transactionRoutes = [
  queueRoute({
    id: "declareQueue",
    endpoint: "POST /queues/:queue/declare",
    summary: "Make a queue a single-shard queue, unless it is one; its other settings are kept",
    ...anyQueueUser,
    body: declareQueueBody,
    example: { eventLogSize: 10_000 },
    response: [200, queueSettingsSchema, "The queue's settings"],
    handle: declare,
  }),
  queueRoute({
    id: "runTransactions",
    endpoint: "POST /queues/:queue/transactions",
    summary: "Run conditional transactions on a single-shard queue, and then claim tasks",
    ...anyQueueUser,
    body: transactionsBody,
    item: transactionBody,
    nestedRawFields: ["payload", "result", "eventData", "data"],
    acceptsBinary: true,
    example: {
      transactions: [
        {
          conditions: [{ key: "last-order", revision: 0 }],
          operations: [
            { op: "create", externalId: "order-7", payload: { to: "ada@example.org" } },
            { op: "put", key: "last-order", value: "7" },
          ],
        },
      ],
    },
    bodyBytes: "result",
    response: [200, transactionsSchema, "One result per transaction, and the claimed tasks"],
    handle: runTransactions,
  }),
  queueRoute({
    id: "checkTransactions",
    endpoint: "POST /queues/:queue/check",
    summary:
      "Validate transactions, and the queue's declaration if it has none, without any effect",
    ...anyQueueUser,
    body: checkTransactionsBody,
    item: transactionBody,
    nestedRawFields: ["payload", "result", "eventData", "data"],
    example: {
      transactions: [{ operations: [{ op: "create", externalId: "order-7", payload: {} }] }],
    },
    bodyBytes: "result",
    response: [200, transactionCheckSchema, "One result per transaction, and the use of quotas"],
    handle: checkTransactions,
  }),
  queueRoute({
    id: "readQueue",
    endpoint: "POST /queues/:queue/read",
    summary: "Read the counts and up to 1,000 tasks and values of a single-shard queue",
    ...anyQueueUser,
    body: queueReadBody,
    example: { tasks: [{ externalId: "order-7" }], keys: ["last-order"] },
    bodyBytes: constants.batchItems * constants.valueKeyBytes * constants.jsonCharBytes,
    response: [200, queueReadSchema, "The counts, tasks and values"],
    handle: read,
  }),
];

async function declare(call: QueueCall<Type.Static<typeof declareQueueBody>>) {
  const { tenant, queue } = nameOf(call);
  const settings = await editQueueSettings(call, queue, async (stored, unchanged) => {
    const current = pickQueueSettings(stored) ?? {};
    // The request that declared the queue may not have reached its home shard yet.
    if (current.singleShard && (await call.service.query(isSingleShardQuery, { tenant, queue })))
      return current;
    const next = declaredSettings(call, current, call.body);
    await audited(call, "declare queue", { queue }, () =>
      call.deps.admin.setQueue(tenant, queue, next, unchanged),
    );
    return next;
  });
  return settingsResponse(call, queue, pickQueueSettings(settings) ?? {});
}

/** @throws QueueError permission_denied */
function declaredSettings(
  call: QueueCall,
  current: QueueSettings,
  declaration: Type.Static<typeof declareQueueBody> = {},
): QueueSettings {
  if (current.singleShard) return current;
  const { queue } = nameOf(call);
  if (Object.keys(current).length > 0 && !identityIn(call, "admin", queue)) {
    const text = `the queue ${queue} has settings, so declaring it needs the role admin`;
    throw new QueueError("permission_denied", text);
  }
  // Without `singleShard`, a stored `keysAreExternalIds: false` was the only choice.
  const keys = declaration.keysAreExternalIds && { keysAreExternalIds: true };
  return { ...declaration, ...current, ...keys, singleShard: true };
}

async function checkTransactions(call: QueueCall<Type.Static<typeof checkTransactionsBody>>) {
  const { body, deps, service } = call;
  const name = nameOf(call);
  const { tenant, queue } = name;
  const { isClosed, isNew, refusal, free } = await service.capacityOf(name);
  const current = pickQueueSettings(await deps.admin.queueSettings(tenant, queue)) ?? {};
  const settings = declaredSettings(call, current, body.declaration);
  if (!current.singleShard) await deps.admin.checkQueue(tenant, queue, settings);
  const converter = new RequestConverter(call, name);
  const needed = { tasks: 0, storedBytes: 0, queues: isNew ? 1 : 0, values: 0 };
  const results = (await inSlices(call, convertAll(converter, body.transactions))).map((one) => {
    if (one.rejection !== null) return JSON.parse(one.rejection);
    for (const operation of one.operations) {
      if (operation.kind !== "create") continue;
      if (isClosed) return closedQueue;
      if (settings.priorities?.includes(operation.priority) === false) return unknownPriority;
    }
    const size = sizeOfTransaction(one);
    const fanOut = 1 + (settings.copyTo?.length ?? 0);
    needed.tasks += size.unfinished * fanOut;
    needed.storedBytes += admittedBytesOf(size, fanOut);
    needed.values += one.operations.filter((op) => "key" in op && op.kind !== "delete").length;
    return {};
  });
  if (refusal && needed.storedBytes > 0) throw refusal;
  return {
    isDeclared: current.singleShard === true,
    roles: anyQueueUser.anyOf.roles.filter((role) => identityIn(call, role, queue)),
    results,
    needed,
    free,
  };
}

type TransactionsCall = QueueCall<Type.Static<typeof transactionsBody>>;

async function runTransactions(call: TransactionsCall) {
  const { body } = call;
  if ((body.session === undefined) !== (body.sequence === undefined)) {
    throw fieldError(
      body.session === undefined ? "session" : "sequence",
      "is required: send both session and sequence, or neither",
    );
  }
  const { session = "", sequence = 0, follows } = body;
  if (follows && follows.sequence >= sequence)
    throw fieldError("follows.sequence", "must be lower than the request's own sequence");
  const { tenant, queue } = nameOf(call);
  return call.service.holdFollower({ tenant, queue, session, sequence }, submitAll(call));
}

async function submitAll(call: TransactionsCall) {
  const { body } = call;
  const { session = "", sequence = 0, follows = null } = body;
  const name = nameOf(call);
  const { tenant, queue } = name;
  const converter = new RequestConverter(call, name);
  const denial = body.claim && converter.denialOf("codeq:claim", "claim");
  const claim = body.claim && !denial ? converter.claim(body.claim) : null;
  const transactions = await inSlices(call, convertAll(converter, body.transactions));
  const worker = claim && { tenant, queues: [queue], workerId: claim.workerId };
  // The claim does not wait, so the worker counts as connected from now on for a while.
  if (worker) call.deps.workers.claimStarted(worker, () => originOfRequest(call.request))(false);
  const isBinary = hasBinaryBody(call.request);
  const request = { tenant, queue, session, sequence, follows, transactions, claim, isBinary };
  const response = await call.service.submit(request);
  const claimed = response.isEarly ? null : (denial ?? response.claim);
  const workerId = claim?.workerId ?? "";
  let json = `{"nowMs":${response.nowMs},"results":[${response.results.join()}]`;
  let grant: Buffer | null = null;
  if (claimed instanceof QueueError)
    json += `,"claim":{"tasks":[],${itemErrorJson(claimed, {}).slice(1)}`;
  else if (claimed) {
    json += `,"claim":${claimJson(call, claimed, workerId)}`;
    if (typeof claimed.serialized !== "string") grant = claimed.serialized;
  }
  json += response.isEarly ? ',"isEarly":true}' : "}";
  // Other responses to writes are small, and never dropped. A session repeats this one.
  if (claim) holdResponse(call, json.length + (grant?.length ?? 0));
  if (!isBinary) return new JsonText(json);
  const out = new ByteWriter(json.length + (grant?.length ?? 0) + 1024);
  out.utf8(json);
  if (grant) {
    writeGrantHead(out, { tenant, queue, workerId });
    out.bytes(grant);
  }
  return new BinaryResponse(out.finish());
}

/** @throws QueueError invalid_argument if there are too many operations or conditions */
function* convertAll(
  converter: RequestConverter,
  values: readonly unknown[],
): Slices<LoggedTransaction[]> {
  const transactions: LoggedTransaction[] = [];
  let [operations, conditions] = [0, 0];
  for (const value of values) {
    const transaction = converter.transaction(value, transactions.length);
    operations += transaction.operations.length;
    conditions += transaction.conditions.length;
    if (Math.max(operations, conditions) > constants.transactionOperations) {
      const limit = constants.transactionOperations;
      throw fieldError(
        "transactions",
        `must have at most ${limit} operations and ${limit} conditions in all`,
      );
    }
    if (transactions.push(transaction) % 16 === 0) yield;
  }
  return transactions;
}

/** Serializes the result of a claim except for a grant, and records where its worker is. */
function claimJson(call: QueueCall, claimed: ClaimedInQueue, workerId: string): string {
  const { tasks, serialized, leaseToken, json } = claimed;
  const { deps, tenant } = call;
  const origin = originOfRequest(call.request);
  const shard = call.service.shards.shardOf(tenant, requestedQueue(call));
  const home = { shard, shards: deps.router.shardCount };
  for (const task of tasks) {
    const id = formatTaskAt(task, home);
    deps.holders.record({ tenant, id, leaseToken, workerId }, origin);
  }
  const texts = typeof serialized === "string" ? serialized : "";
  const token = serialized.length > 0 ? `,"leaseToken":"${leaseToken}"` : "";
  return `{"tasks":[${texts}]${token}${json === "{}" ? "" : ","}${json.slice(1)}`;
}

async function read(call: QueueCall<Type.Static<typeof queueReadBody>>) {
  const { tasks = [], keys = [] } = call.body;
  if (tasks.length + keys.length > constants.batchItems) {
    throw fieldError("keys", `and tasks must have at most ${constants.batchItems} items together`);
  }
  for (const [i, key] of keys.entries()) checkValueKey(key, `keys[${i}]`);
  const name = nameOf(call);
  const converter = new RequestConverter(call, name);
  const addresses = tasks.map((task, i) => converter.address(task, `tasks[${i}]`));
  return new JsonText(await call.service.query(queueReadQuery, { ...name, addresses, keys }));
}
