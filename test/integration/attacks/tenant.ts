/** An HTTP client for one tenant that pushes the node to its bounds. */
import { Agent, request } from "node:http";

/** The node rejected a valid request for lack of capacity. */
export class Rejection extends Error {}

export interface ClaimedTask {
  readonly id: string;
  readonly leaseToken: string;
}

interface ItemResult {
  readonly code?: string;
  readonly error?: string;
}

/** The maximum number of items in a batch. */
export const batchItems = 1000;

const capacityCodes = ["overloaded", "rate_limited"];

export function listOf<T>(count: number, item: (i: number) => T): T[] {
  return Array.from({ length: count }, (_, i) => item(i));
}

/** Returns a name of the maximum length. */
export function longName(...parts: readonly (string | number)[]): string {
  return `${parts.join("-")}-`.padEnd(128, "x");
}

/** Calls `step` with 0 to `count` - 1, with `concurrency` calls in progress. */
export async function inParallel(
  count: number,
  concurrency: number,
  step: (i: number) => Promise<unknown>,
): Promise<void> {
  let next = 0;
  const run = async () => {
    while (next < count) await step(next++);
  };
  await Promise.all(listOf(concurrency, run));
}

export class Tenant {
  readonly url: string;
  readonly token: string;
  private readonly agent: Agent;

  /** @param keepAlive - false opens a connection for each request */
  constructor(url: string, token: string, keepAlive = true) {
    this.url = url;
    this.token = token;
    this.agent = new Agent({ keepAlive });
  }

  /**
   * Sends a request.
   * @param endpoint - method and path below /v1, such as `GET /tasks`
   * @param allowed - error statuses that count as success, because concurrent requests cause them
   * @returns the response body
   * @throws Rejection if the node lacks capacity, and Error for any other failure
   */
  async send(endpoint: string, body?: object, allowed: readonly number[] = []): Promise<string> {
    const { status, text } = await this.exchange(endpoint, body);
    if (status < 300 || allowed.includes(status)) return text;
    throw failure(endpoint, JSON.parse(text) as ItemResult);
  }

  /** Like `send`, with the response parsed. */
  async read<T>(endpoint: string, body?: object): Promise<T> {
    return JSON.parse((await this.send(endpoint, body)) || "{}") as T;
  }

  /** Like `send`, but also fails if an item of the batch does. */
  async sendBatch(endpoint: string, body: object): Promise<void> {
    const text = await this.send(endpoint, body);
    if (!text.includes('"code"')) return;
    const items = Object.values(JSON.parse(text) as Record<string, ItemResult[]>).flat();
    const failed = items.find(({ code }) => code !== undefined);
    if (failed) throw failure(endpoint, failed);
  }

  create(count: number, fieldsOf: (i: number) => object): Promise<void> {
    const tasks = listOf(count, (i) => ({ payload: i, ...fieldsOf(i) }));
    return this.sendBatch("POST /tasks/bulk", { tasks });
  }

  async claim(queues: readonly string[], leaseSeconds = 300): Promise<readonly ClaimedTask[]> {
    const body = { queues, count: batchItems, leaseSeconds };
    const { tasks = [] } = await this.read<{ tasks?: ClaimedTask[] }>(
      "POST /tasks/claim/bulk",
      body,
    );
    return tasks;
  }

  /** Claims a batch and settles it. @returns the number of tasks */
  async work(queues: readonly string[], outcome: object = { state: "completed" }) {
    const results = (await this.claim(queues)).map(({ id, leaseToken }) => ({
      taskId: id,
      leaseToken,
      ...outcome,
    }));
    if (results.length > 0) await this.sendBatch("POST /tasks/bulk/results", { results });
    return results.length;
  }

  close(): void {
    this.agent.destroy();
  }

  private exchange(endpoint: string, body?: object): Promise<{ status: number; text: string }> {
    const [method, path] = endpoint.split(" ");
    const headers = {
      authorization: `Bearer ${this.token}`,
      ...(body && { "content-type": "application/json" }),
    };
    return new Promise((resolve, reject) => {
      const fail = (error: Error) => reject(new Error(`${endpoint}: ${error.message}`));
      const options = { method, headers, agent: this.agent };
      request(`${this.url}/v1${path}`, options, (response) => {
        const chunks: Buffer[] = [];
        response.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", fail);
        response.on("end", () =>
          resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() }),
        );
      })
        .on("error", fail)
        .end(body && JSON.stringify(body));
    });
  }
}

function failure(endpoint: string, { code = "", error }: ItemResult): Error {
  const message = `${endpoint.slice(0, 40)}: ${code}: ${error}`;
  return capacityCodes.includes(code) ? new Rejection(message) : new Error(message);
}

/** Resolves to the rejection of a request, or to null if it was accepted. */
export function rejectionOf(pending: Promise<unknown>): Promise<Rejection | null> {
  return pending.then(
    () => null,
    (error) => (error instanceof Rejection ? error : Promise.reject(error)),
  );
}
