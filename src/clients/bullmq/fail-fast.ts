/** Translates the options with which an application makes ioredis give up, and their errors. */
import { QuorumQError } from "../typescript/errors.ts";

/** When the calls of one `Queue` stop waiting for the server. */
export interface FailFast {
  /** Returns whether calls fail once an outage has lasted this long. It calls `retryStrategy`. */
  givesUpAfter(outageMs: number): boolean;
  /** How long a call waits for a response, in ms; undefined for no limit. */
  readonly timeoutMs: number | undefined;
  /** Whether the limits apply before the server has responded for the first time. */
  readonly appliesAtStart: boolean;
  /** Returns ioredis' error for a call that an outage has prevented. */
  errorOf(cause: unknown): Error;
}

interface RedisOptions {
  readonly enableOfflineQueue?: boolean;
  readonly maxRetriesPerRequest?: number | null;
  readonly commandTimeout?: number;
  readonly retryStrategy?: ((times: number) => unknown) | null;
  /** Of node-redis. */
  readonly disableOfflineQueue?: boolean;
  /** Of a cluster. */
  readonly redisOptions?: RedisOptions;
}

/** The defaults of ioredis and of BullMQ, which together wait for about four minutes. */
const defaultRetries = 20;
const defaultStrategy = (times: number) => Math.max(Math.min(Math.exp(times), 20_000), 1000);

/** @param owner - BullMQ's options, whose `connection` is a Redis client or the options of one */
export function failFastOf(owner: {
  readonly connection?: unknown;
  readonly skipWaitingForReady?: boolean;
}): FailFast {
  const connection = (owner.connection ?? {}) as RedisOptions & { options?: RedisOptions };
  const own = connection.options ?? connection;
  const options = { ...own.redisOptions, ...own };
  const { enableOfflineQueue = !options.disableOfflineQueue, commandTimeout } = options;
  const { maxRetriesPerRequest: retries = defaultRetries } = options;
  return {
    givesUpAfter: (outageMs) => !enableOfflineQueue || hasGivenUp(options, retries, outageMs),
    timeoutMs: typeof commandTimeout === "number" ? commandTimeout : undefined,
    appliesAtStart: Boolean(owner.skipWaitingForReady),
    errorOf(cause) {
      if (!enableOfflineQueue) {
        const text = "Stream isn't writeable and enableOfflineQueue options is false";
        return new Error(text, { cause });
      }
      const text = `Reached the max retries per request limit (which is ${retries}). Refer to "maxRetriesPerRequest" option for details.`;
      return Object.assign(new Error(text, { cause }), { name: "MaxRetriesPerRequestError" });
    },
  };
}

/** Returns whether ioredis would have used up its attempts to reconnect within this time. */
function hasGivenUp(options: RedisOptions, retries: number | null, outageMs: number): boolean {
  const { retryStrategy = defaultStrategy } = options;
  for (let times = 1, elapsedMs = 0; elapsedMs <= outageMs; times++) {
    if (retries !== null && times > retries) return true;
    const delayMs = retryStrategy?.(times);
    if (typeof delayMs !== "number") return true;
    // An attempt takes some time itself.
    elapsedMs += Math.max(delayMs, 1);
  }
  return false;
}

/** The error of a call that is given up although it may have taken effect, or still may. */
export function outcomeUnknown(reason: string, cause?: unknown): QuorumQError {
  return new QuorumQError("unknown_outcome", `${reason}; the call may have taken effect`, {
    cause,
  });
}
