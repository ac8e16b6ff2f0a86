/** HTTP routes of elections. */

import { apiField, emptyBody } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { identityInAny, inRequestOrder } from "../../edge/http/authorize.ts";
import { fieldTooLarge, pathParameter, ttlMsOf } from "../../edge/http/fields.ts";
import {
  audited,
  inSlices,
  limitOf,
  limitParameter,
  longPoll,
  pageQuery,
  paginate,
  serializeBody,
} from "../../edge/http/handler-tools.ts";
import {
  adminWrite,
  type HttpCall,
  JsonText,
  type ResponseOf,
  routeFactory,
  routeTags,
} from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import {
  campaignBody,
  campaignResultsSchema,
  changedElectionsSchema,
  deposedSchema,
  electionField,
  electionPageSchema,
  electionSchema,
  notificationListSchema,
  notifiedSchema,
  notifyBody,
  resignBody,
  resignedSchema,
  retriedNotificationsSchema,
  settledNotificationsSchema,
  settleNotificationsBody,
  watchElectionsBody,
} from "./schema.ts";
import type {
  Bid,
  BidOutcome,
  ElectionService,
  ElectionView,
  NotificationView,
} from "./service.ts";

/** Maximum size of a body with a full batch of elections and their values. */
const bodyBytes =
  constants.electionItems * (constants.electionValueBytes * constants.jsonCharBytes + 512);

const route = routeFactory<ElectionService>(routeTags.coordination, { election: electionField });

const asCandidate = { role: "worker", scope: "codeq:claim" } as const;
const eachElection = { queues: "named", skipsDenied: true } as const;
const notificationReaders = { roles: ["worker", "admin"], workerScope: "codeq:claim" } as const;
const exampleCandidate = { election: "reports", candidate: "app-1:17~9f0c2a51b3e4" };

export const electionRoutes = [
  route({
    id: "campaign",
    endpoint: "POST /elections/campaign",
    summary: "Campaign in elections, and renew the leases of those already held",
    ...asCandidate,
    ...eachElection,
    body: campaignBody,
    example: { elections: [{ ...exampleCandidate, ttlSeconds: 5 }] },
    bodyBytes,
    response: [200, campaignResultsSchema, "One result per election"],
    async handle(call) {
      const bids = call.body.elections.map(({ election, candidate, ttlSeconds, value = null }) => {
        return { election, candidate, leaseMs: ttlMsOf(ttlSeconds), value };
      });
      const outcomes = await call.service.campaign(call.tenant, bids);
      const results = bids.map((bid, i) =>
        campaignResult(bid, outcomes[i] as BidOutcome | QueueError),
      );
      return {
        elections: inRequestOrder(call, results, ({ election = "" }, error) =>
          failure(election, error),
        ),
      };
    },
  }),
  route({
    id: "resign",
    endpoint: "POST /elections/resign",
    summary: "End terms and withdraw candidacies immediately",
    ...asCandidate,
    ...eachElection,
    body: resignBody,
    example: { elections: [exampleCandidate] },
    bodyBytes,
    response: [200, resignedSchema, "The number of terms that ended"],
    async handle(call) {
      return { resigned: await call.service.resign(call.tenant, call.body.elections) };
    },
  }),
  route({
    id: "watchElections",
    endpoint: "POST /elections/watch",
    summary: "Wait until elections have a newer version or new notifications",
    role: "any",
    ...eachElection,
    body: watchElectionsBody,
    example: { waitSeconds: 20, elections: [{ election: "reports", version: 45056 }] },
    bodyBytes,
    response: [200, changedElectionsSchema, "The elections that changed"],
    async handle(call) {
      const { service, tenant, body } = call;
      const known = body.elections.map(({ election, version = 0, notificationsAfter = null }) => {
        return { election, version, notificationsAfter };
      });
      requireNotificationAccess(
        call,
        known.filter(({ notificationsAfter }) => notificationsAfter !== null),
      );
      const waitMs = (body.waitSeconds ?? 0) * 1000;
      const changed = await longPoll(call, waitMs, (wait) => service.watch(tenant, known, wait));
      const encoding = mapInSlices(changed, ({ newNotifications, ...view }) => {
        const response = electionResponse(view);
        if (newNotifications.length === 0) return response;
        const head = JSON.stringify(response).slice(0, -1);
        return new JsonText(
          `${head},"newNotifications":[${newNotifications.map(notificationJson)}]}`,
        );
      });
      return inSlices(call, serializeBody({ elections: await inSlices(call, encoding) }));
    },
  }),
  route({
    id: "listElections",
    endpoint: "GET /elections",
    summary: "List elections, ordered by name",
    role: "any",
    queues: "allowed",
    query: pageQuery(constants.listPage),
    response: [200, electionPageSchema, "A page of elections"],
    async handle(call) {
      const { service, tenant, identity } = call;
      const [page, cursor] = await paginate(call, "elections", (range) =>
        service.list(tenant, range),
      );
      const visible = page.elections.filter(({ election }) => identity.mayUse(election));
      return { elections: visible.map(electionResponse), ...cursor };
    },
  }),
  route({
    id: "getElection",
    endpoint: "GET /elections/:election",
    summary: "Get an election, optionally waiting for it to change",
    role: "any",
    query: {
      waitSeconds: {
        ...apiField.count("Seconds to wait for a version newer than `version`"),
        maximum: constants.electionWaitSecondsMax,
        default: 0,
      },
      version: apiField.count("The last version seen"),
    },
    response: [200, electionSchema, "The election"],
    handle(call) {
      const { service, tenant, query } = call;
      const election = requestedElection(call);
      const version = parseCount("version", query.version);
      const seconds = parseCount("waitSeconds", query.waitSeconds);
      if (seconds > constants.electionWaitSecondsMax) {
        throw fieldError("waitSeconds", `must be at most ${constants.electionWaitSecondsMax}`);
      }
      return longPoll(call, seconds * 1000, async (wait) => {
        const known = [{ election, version, notificationsAfter: null }];
        if (seconds > 0) await service.watch(tenant, known, wait);
        return electionResponse(await service.read(tenant, election));
      });
    },
  }),
  route({
    id: "notifyHolder",
    endpoint: "POST /elections/:election/notifications",
    summary: "Send a notification to the holder of an election",
    role: "any",
    anyOf: { roles: ["producer", "worker"] },
    body: notifyBody,
    example: { channel: "refresh", payload: { id: 3 } },
    bodyBytes: constants.notificationBytes + constants.httpEnvelopeBytes,
    response: [200, notifiedSchema, "Whether the notification is stored until it is handled"],
    async handle(call) {
      const election = requestedElection(call);
      const { channel, id = call.request.id, ephemeral: isEphemeral = false } = call.body;
      const { bytes, from, to } = call.body.payload;
      const bytesMax = constants.notificationBytes;
      if (to - from > bytesMax) throw fieldTooLarge("payload", bytesMax);
      const payload = bytes.toString("utf8", from, to);
      const notification = { election, channel, id, payload, isEphemeral };
      return { kept: await call.service.notify(call.tenant, notification) };
    },
  }),
  route({
    id: "listNotifications",
    endpoint: "GET /elections/:election/notifications",
    summary: "List an election's pending or failed notifications",
    role: "any",
    anyOf: notificationReaders,
    query: {
      failed: apiField.boolean("List the notifications whose handler failed"),
      after: apiField.count("Only notifications with a higher number than this"),
      limit: limitParameter(constants.notificationsPerResponse, constants.notificationsPerResponse),
    },
    response: [200, notificationListSchema, "The oldest matching notifications"],
    async handle(call) {
      const election = requestedElection(call);
      const { after, failed } = call.query;
      const limit = limitOf(call);
      const options = { after: parseCount("after", after), isFailed: failed === "true", limit };
      const notifications = await call.service.notifications(call.tenant, election, options);
      return new JsonText(`{"notifications":[${notifications.map(notificationJson)}]}`);
    },
  }),
  route({
    id: "settleNotifications",
    endpoint: "POST /elections/:election/notifications/settle",
    summary: "Mark notifications as handled or as permanently failed",
    ...asCandidate,
    body: settleNotificationsBody,
    example: { token: 45056, notifications: [{ number: 7 }] },
    bodyBytes: constants.electionItems * (constants.reasonBytes + 64),
    response: [200, settledNotificationsSchema, "The number of settled notifications"],
    async handle(call) {
      const election = requestedElection(call);
      const { token } = call.body;
      const items = call.body.notifications.map(({ number, error = "" }) => ({ number, error }));
      return {
        settled: await call.service.settleNotifications(call.tenant, election, token, items),
      };
    },
  }),
  route({
    id: "depose",
    endpoint: "POST /elections/:election/depose",
    summary: "End the holder's term, so that another candidate is elected",
    ...adminWrite,
    body: emptyBody,
    response: [200, deposedSchema, "The holder is informed when it next renews its lease"],
    handle(call) {
      const election = requestedElection(call);
      const depose = () =>
        call.service.depose(call.tenant, election).then(() => ({ deposed: true }));
      return audited(call, "depose", { election }, depose, (result) => result);
    },
  }),
  route({
    id: "retryNotifications",
    endpoint: "POST /elections/:election/retry",
    summary: "Redeliver the notifications whose handler failed",
    ...adminWrite,
    body: emptyBody,
    response: [200, retriedNotificationsSchema, "The number of retried notifications"],
    handle(call) {
      const { service, tenant } = call;
      const election = requestedElection(call);
      const retry = async () => ({ retried: await service.retryNotifications(tenant, election) });
      return audited(call, "retry notifications", { election }, retry, (result) => result);
    },
  }),
];

function requestedElection(call: HttpCall): string {
  return pathParameter(call, "election");
}

/** Anyone may watch an election, but its notifications need the rights of `listNotifications`. */
function requireNotificationAccess(call: HttpCall, items: readonly { election: string }[]): void {
  if (items.length === 0) return;
  const reader = identityInAny(call, notificationReaders);
  if (items.every(({ election }) => reader.mayUse(election))) return;
  throw new QueueError("permission_denied", "only workers and admins may read notifications");
}

function parseCount(parameter: string, text = "0"): number {
  if (/^\d{1,15}$/u.test(text)) return Number(text);
  throw fieldError(parameter, "must be a non-negative integer");
}

type CampaignResult = ResponseOf<typeof campaignResultsSchema>["elections"][number];

function failure(election: string, { code, message }: QueueError): CampaignResult {
  return { election, code, error: message };
}

function campaignResult(
  { election, candidate }: Bid,
  result: BidOutcome | QueueError,
): CampaignResult {
  if (result instanceof QueueError) return failure(election, result);
  const { holder, token, value, version, isDeposed, askAgainMs } = result;
  return {
    election,
    isHolder: holder === candidate && !isDeposed,
    ...(holder !== "" && { holder }),
    token: holder === "" ? 0 : token,
    value,
    version,
    isDeposed,
    ...(askAgainMs > 0 && { retryAfterMs: askAgainMs }),
  };
}

function electionResponse(view: ElectionView): ResponseOf<typeof electionSchema> {
  const { election, holder, token, value, sinceMs, isDeposed, version } = view;
  const { candidates, notifications, failedNotifications } = view;
  return {
    election,
    ...(holder !== "" && { holder, since: formatTime(sinceMs) }),
    token: holder === "" ? 0 : token,
    value,
    isDeposed,
    version,
    candidates,
    notifications,
    failedNotifications,
  };
}

/** Serializes a notification with its payload verbatim. */
function notificationJson({ number, channel, payload, error }: NotificationView): string {
  const json = JSON.stringify({ number, channel, ...(error !== "" && { error }) });
  return `${json.slice(0, -1)},"payload":${payload}}`;
}
