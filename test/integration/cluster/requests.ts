/** HTTP requests to a cluster whose leaders may change at any time. */

export interface Reply {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

const retryableCodes = [
  "no_leader",
  "not_leader",
  "overloaded",
  "draining",
  "unknown_outcome",
  "timeout",
];
/** Many times as long as an election takes on a loaded machine. */
const servedWithinMs = 20_000;

/** Returns whether the response tells the client to repeat an idempotent request. */
export function isRetryable({ status, body }: Reply): boolean {
  return status === 307 || "missingShards" in body || retryableCodes.includes(String(body["code"]));
}

/**
 * Sends an idempotent request until it is served, as the SDK does. Even a settled cluster transfers
 * leadership, seconds after a move or an election, and responds with `no_leader` meanwhile.
 * @param body - sent with POST; without it the request is a GET
 * @returns the first response that is not retryable, or the last one after 20 s
 */
export async function sendUntilServed(url: string, body?: object): Promise<Reply> {
  const end = performance.now() + servedWithinMs;
  const headers = { "content-type": "application/json" };
  for (;;) {
    const response = await fetch(
      url,
      body && { method: "POST", headers, body: JSON.stringify(body) },
    );
    const { status } = response;
    const reply = {
      status,
      body: status === 204 ? {} : ((await response.json()) as Reply["body"]),
    };
    if (!isRetryable(reply) || performance.now() > end) return reply;
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}
