/** Old names in the tokens file and in signed tokens. */
import { QueueError } from "../base/errors.ts";

/** Returns the claim that lists a token's queues, if its issuer has no `queuesClaim`. */
export function defaultQueuesClaim(claims: Readonly<Record<string, unknown>>): string {
  return claims["eventTypes"] === undefined ? "queues" : "eventTypes";
}

/**
 * Returns the name under which an entry lists its queues: `queues`, or the old `eventTypes`.
 * @throws QueueError invalid_argument if it has both
 */
export function queuesFieldOf(entry: unknown, where: string): string {
  const { queues, eventTypes } = (entry ?? {}) as Readonly<Record<string, unknown>>;
  if (eventTypes === undefined) return "queues";
  if (queues === undefined) return "eventTypes";
  const field = `${where}.eventTypes`;
  const message = `${field} is the deprecated name of queues: set only queues`;
  throw new QueueError("invalid_argument", message, { field });
}
