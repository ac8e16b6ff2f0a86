/** Rewords the server's refusals, which name the fields of tasks, to name what the application passed. */
import { QuorumQError } from "../typescript/errors.ts";
import type { BackendCall } from "./arguments.ts";

type Terms = Readonly<Record<string, string | undefined>>;

const returnValue = "the return value";

/** By the server's name. `body` is a request as a whole. */
const usualTerms: Terms = {
  externalId: "jobId",
  payload: "data",
  body: "data",
  value: "data",
  result: returnValue,
  eventData: "name",
  attributes: "the total of the job's name, opts, progress and stack traces",
  fairnessKey: "group.id",
  key: "deduplication.id",
  keys: "deduplication.id",
  ttlSeconds: "deduplication.ttl (in seconds)",
  rank: "priority",
  runAt: "delay",
  keep: "keepLogs",
  startsPeriodSeconds: "duration (in seconds)",
  keyConcurrency: "group.concurrency",
  keyRate: "group.limit.max",
  keyPeriodSeconds: "group.limit.duration (in seconds)",
};

const schedulerId = "jobSchedulerId";
const scheduler = { externalId: schedulerId, key: schedulerId, keys: schedulerId };
const expireTime = "expireTimeMs (in seconds)";
const limiter = { max: "limiter.max", ttlSeconds: "limiter.duration (in seconds)" };

const termsByCall: Partial<Record<BackendCall, Terms>> = {
  addJobScheduler: scheduler,
  removeJobScheduler: scheduler,
  getJobScheduler: scheduler,
  moveToActive: limiter,
  moveToCompleted: { body: returnValue },
  updateProgress: { eventData: "progress", body: "progress" },
  addLog: { body: "logRow" },
  publishEvent: { data: "the event", body: "the event" },
  setRateLimit: { ttlSeconds: expireTime, delaySeconds: expireTime },
  trimEvents: { keep: "maxLength" },
};

const raisedBySetting = "; the server's setting limits.payloadBytes raises the bound";
const escaped = "; each byte outside visible ASCII, and %, counts as three characters";

/** The start of a message: a field with its path, as in `tasks[0].externalId`, or a noun. */
const subject = /^(?:the |(?:[\w[\]]+\.)*)(\w+)(?:\[\d+\])?/u;

function adviceOf(field: string, { code, message }: QuorumQError): string {
  if (code === "payload_too_large") {
    return ["payload", "result", "value", "body"].includes(field) ? raisedBySetting : "";
  }
  const isEscaped = field === "externalId" || field === "fairnessKey";
  return isEscaped && message.includes("characters") ? escaped : "";
}

/** Returns other errors as they are. */
export function inBullTerms(error: unknown, call: BackendCall): unknown {
  if (!(error instanceof QuorumQError)) return error;
  const { code, message, requestId } = error;
  if (code !== "invalid_argument" && code !== "payload_too_large") return error;
  const [start = "", field = ""] = subject.exec(message) ?? [];
  const term = termsByCall[call]?.[field] ?? usualTerms[field];
  if (term === undefined) return error;
  const text = term + message.slice(start.length) + adviceOf(field, error);
  return new QuorumQError(code, text, { requestId });
}
