/**
 * Decodes HTTP responses into the SDK's records.
 *
 * The decoder is driven by response-fields.json, which `npm run generate` derives from the server's
 * response schemas and `Responses` below (deploy/build/response-fields.mjs). The generator fails if
 * a record does not match its schema. Unknown fields of a response are ignored.
 */
import { QuorumQError } from "../errors.ts";
import table from "./response-fields.json" with { type: "json" };
import type { BatchRecord, BatchResultRecord } from "./types/batches.ts";
import type {
  ClusterNodes,
  Compaction,
  Membership,
  NodeHealth,
  Placement,
  RaftStatus,
} from "./types/cluster.ts";
import type { ElectionRecord, NotificationRecord } from "./types/elections.ts";
import type { LimitKeyRecord, LimitRecord } from "./types/limits.ts";
import type * as Monitoring from "./types/monitoring.ts";
import type { GroupRecord, GroupSummary } from "./types/ownership.ts";
import type { ActionResult, BlockedKeyRecord, QueueRecord, RetryResult } from "./types/queues.ts";
import type * as Records from "./types/records.ts";
import type { RequestedRunRecord, ScheduleRecord } from "./types/schedules.ts";
import type { SentSignal, StepList, StepRecord } from "./types/steps.ts";
import type { ErrorGroupRecord } from "./types/tasks.ts";
import type { SubscriptionRecord, WebhookSecret } from "./types/webhooks.ts";
import type { NackRecord } from "./types/work.ts";
import type { WorkflowRecord, WorkflowSummary } from "./types/workflows.ts";

type PageOf<Key extends string, Item> = Record<Key, readonly Item[]> & {
  cursor: string | undefined;
};

/** The record for each response. A key such as `task` refers to the server's `taskSchema`. */
export interface Responses {
  assignment: { version: number; resources: readonly AssignedResource[] | undefined };
  backfilled: { runs: readonly RequestedRunRecord[]; next: string | undefined };
  batch: BatchRecord;
  batchPage: PageOf<"batches", BatchRecord>;
  batchResultPage: PageOf<"results", BatchResultRecord>;
  blockedKeyPage: PageOf<"keys", BlockedKeyRecord>;
  campaignResult: Pick<ElectionRecord, "token" | "version" | "isDeposed"> & {
    isHolder: boolean;
    retryAfterMs: number;
  };
  changedElection: Pick<ElectionRecord, "holder" | "isDeposed"> & {
    version: number | undefined;
    newNotifications: readonly NotificationRecord[];
  };
  changedMember: { version: number | undefined };
  claimedTask: Records.ClaimedRecord;
  cleanedUp: ActionResult & { before: string; limit: number };
  closed: { closed: boolean };
  clusterNodes: ClusterNodes;
  createdBatch: { duplicate: boolean };
  createdTask: Records.CreatedRecord;
  editedResources: { changed: number };
  election: ElectionRecord;
  electionPage: PageOf<"elections", ElectionRecord>;
  compaction: Compaction;
  clockRepair: { rescheduled: number };
  group: GroupRecord;
  groupPage: PageOf<"groups", GroupSummary>;
  health: Omit<NodeHealth, "isReady"> & { status: string };
  heartbeat: { leaseUntil: string };
  limit: LimitRecord;
  limitKey: LimitKeyRecord;
  limitPage: PageOf<"limits", LimitRecord>;
  membership: Membership;
  nacked: NackRecord;
  notificationList: { notifications: readonly NotificationRecord[] };
  notified: { kept: boolean };
  paused: { paused: boolean };
  placement: Placement;
  purged: ActionResult;
  queue: QueueRecord;
  queuePage: PageOf<"queues", QueueRecord>;
  raftStatus: RaftStatus;
  retried: RetryResult;
  retriedNotifications: { retried: number };
  requestedRun: RequestedRunRecord;
  result: Records.ResultRecord;
  runTimes: { times: readonly string[] };
  schedule: ScheduleRecord;
  schedulePage: PageOf<"schedules", ScheduleRecord>;
  signalSent: SentSignal;
  step: StepRecord;
  subscription: SubscriptionRecord;
  skipped: { taskId: string };
  task: Records.TaskRecord;
  taskList: { tasks: readonly Records.ClaimedRecord[] };
  taskLog: Records.TaskLog;
  taskPage: PageOf<"tasks", Records.TaskRecord> & { isExact?: boolean };
  taskResult: { task: Records.TaskRecord; result: Records.ResultRecord | null };
  taskSteps: StepList;
  taskWorker: { worker: Records.TaskWorker | null };
  taskCount: { count: number; isExact: boolean };
  changedTasks: { changed: number; cursor: string | undefined; more: boolean };
  taskLink: { link: string; expiresAt: string };
  taskUpdate: Records.TaskUpdate;
  errorGroups: { groups: readonly ErrorGroupRecord[]; isExact: boolean };
  overview: Monitoring.OverviewRecord;
  history: Monitoring.HistoryRecord;
  identity: Monitoring.IdentityRecord;
  workerList: { workers: readonly Monitoring.WorkerRecord[]; isComplete: boolean };
  webhookSecret: WebhookSecret;
  workflow: WorkflowRecord;
  workflowPage: PageOf<"workflows", WorkflowSummary> & { isExact?: boolean };
}

/** A resource in the assignment of a group member. */
export interface AssignedResource {
  readonly resource: string;
  readonly token: number;
  /** True if it was reassigned, so the member must finish its work and release it. */
  readonly isLeaving: boolean;
}

/** How one field of a record is read from a response. */
interface FieldRule {
  readonly name: string;
  /** The field's name in the response, if it differs. */
  readonly wire?: string;
  /** `string`, `number`, `boolean`, `digits` (a number sent as a string), `any` or a record. */
  readonly type: string;
  /** `array` or `map` if the field holds several values of `type`. */
  readonly container?: string | undefined;
  /**
   * What an absent field becomes: `error`, `undefined`, `omit` (no property) or `default`, which is
   * `value`. An empty string counts as absent unless this is `error`.
   */
  readonly absent: string;
  readonly value?: unknown;
}

/** The rules by record. All have the same properties, which makes decoding faster. */
const records = new Map(
  Object.entries<readonly FieldRule[]>(table).map(([record, rules]) => [
    record,
    rules.map(({ name, wire = name, type, container, absent, value }) => {
      return { name, wire, type, container, absent, value, isRecord: type in table };
    }),
  ]),
);

/** @throws QuorumQError internal if a required field is missing, so the peer is not a node */
export function decodeResponse<Name extends keyof Responses>(name: Name, body: unknown) {
  return decodeValue(name, body) as Responses[Name];
}

function decodeValue(type: string, value: unknown): unknown {
  const rules = records.get(type);
  if (rules === undefined) return type === "digits" ? Number(value) : value;
  const record: Record<string, unknown> = {};
  for (const rule of rules) {
    const { name, wire, absent } = rule;
    const field = jsonField(value, wire);
    if (isPresent(rule, field)) record[name] = decodeField(rule, field as object);
    else if (absent === "error") throw missing(wire);
    else if (absent !== "omit") record[name] = rule.container ? emptyOf(rule) : rule.value;
  }
  return record;
}

function isPresent(
  { type, container, absent, isRecord }: FieldRule & { readonly isRecord: boolean },
  field: unknown,
): boolean {
  if (field === undefined) return false;
  if (container === "array") return Array.isArray(field);
  if (type === "any") return true;
  if (isRecord) return field !== null;
  const expected = type === "digits" ? "string" : type;
  return typeof field === expected && (field !== "" || absent === "error");
}

function decodeField({ type, container }: FieldRule, field: object): unknown {
  if (container === undefined) return decodeValue(type, field);
  if (Array.isArray(field)) return field.map((item) => decodeValue(type, item));
  return Object.fromEntries(Object.entries(field).map(([k, v]) => [k, decodeValue(type, v)]));
}

/** Returns a new empty container, so that records do not share one. */
function emptyOf({ container, absent }: FieldRule): unknown {
  if (absent !== "default") return undefined;
  return container === "array" ? [] : {};
}

/** Returns a property of a value that may not be an object. */
export function jsonField(value: unknown, name: string): unknown {
  if (typeof value !== "object" || value === null) return undefined;
  return (value as Readonly<Record<string, unknown>>)[name];
}

/** Returns a string field, or undefined if it is absent or empty. */
export function optionalString(body: unknown, name: string): string | undefined {
  const value = jsonField(body, name);
  return typeof value === "string" && value !== "" ? value : undefined;
}

/** @throws QuorumQError internal if the field is not an array */
export function requiredArray(body: unknown, name: string): readonly unknown[] {
  const value = jsonField(body, name);
  if (!Array.isArray(value)) throw missing(name);
  return value;
}

function missing(name: string): QuorumQError {
  return new QuorumQError("internal", `the response has no ${name}`);
}
