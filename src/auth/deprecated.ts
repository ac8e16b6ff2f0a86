/** Old names in the tokens file and in signed tokens. */
import { QueueError } from "../base/errors.ts";

type Queues = readonly string[] | null;

/** Returns the queues that both `queues` and the old `eventTypes` allow. Null means all. */
export function queuesUnderBothNames(read: (name: string) => Queues): Queues {
  const [queues, old] = [read("queues"), read("eventTypes")];
  return queues && old ? queues.filter((queue) => old.includes(queue)) : (queues ?? old);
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
