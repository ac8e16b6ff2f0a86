/** Lets a script call the handlers of the HTTP API on the simulated nodes. */
import { present } from "../../../../src/common/base/assert.ts";
import { type ErrorCode, QueueError } from "../../../../src/common/base/errors.ts";
import { queueCountsQuery } from "../../../../src/engine/shard/queries/core-queries.ts";
import type { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { type Contexts, createContexts, metrics } from "../../../spec/product/contexts.ts";
import { sendRequest, specIdentity } from "../../../spec/product/http-api.ts";
import type { ApiRequest, ApiResponse } from "../../../spec/protocol.ts";
import { createSeededRandom } from "../../seeded-random.ts";
import { quiet } from "../process-parts.ts";
import type { ScriptClient } from "../script-client.ts";

/** A response, or one item of it. Only an error has `code`. */
export interface Outcome {
  readonly code?: ErrorCode;
  readonly error?: string;
}

export interface HeldTask {
  readonly id: string;
  readonly leaseToken: string;
}

export interface ShownTask {
  readonly state: string;
  readonly waitsFor?: string;
  readonly runAt?: string;
}

/** The errors that a script handles. After any other, the request is sent again. */
const finalCodes: readonly ErrorCode[] = ["lease_lost", "already_settled", "batch_closed"];

const contexts = new WeakMap<ShardRouter, Contexts>();

export class ApiClient {
  readonly script: ScriptClient;

  constructor(script: ScriptClient) {
    this.script = script;
  }

  private contextOf(router: ShardRouter): Contexts["http"] {
    const { sim, random } = this.script;
    let context = contexts.get(router);
    if (!context) {
      const { proc } = present(
        sim.nodes.find((node) => node.router === router),
        "a running node",
      );
      const logger = {
        ...quiet,
        error: (...line: unknown[]) => sim.fail(new Error(JSON.stringify(line))),
      };
      const effects = { clock: proc, timers: proc, random: createSeededRandom(1), logger, metrics };
      context = createContexts(router, effects);
      contexts.set(router, context);
    }
    return random.chance(0.7) ? context.forwarding : context.http;
  }

  /** Repeats a request until neither it nor one of its items fails because of a fault. */
  send<T = object>(request: ApiRequest): Promise<T & Outcome> {
    const { script } = this;
    return script.call(async (router) => {
      const identity = { ...specIdentity, tenant: script.tenant };
      const exchange = sendRequest(this.contextOf(router), request, identity);
      const response = await new Promise<ApiResponse>((resolve) => {
        if (exchange.response) resolve(exchange.response);
        else exchange.onResponse = resolve;
      });
      const body = response.body as T & Outcome & { readonly results?: readonly Outcome[] };
      for (const { code, error = "" } of [body, ...(body.results ?? [])]) {
        if (code && !finalCodes.includes(code))
          throw new QueueError(code, `${request.route}: ${error}`);
      }
      return body;
    });
  }

  /** Sends a request to a route whose path has the parameter `id`. */
  sendFor<T = object>(route: string, id: string, body: object = {}): Promise<T & Outcome> {
    return this.send<T>({ route, params: { id }, body });
  }

  read(id: string): Promise<ShownTask> {
    return this.sendFor<ShownTask>("GET /tasks/:id", id);
  }

  async claim(queue: string): Promise<readonly HeldTask[]> {
    const body = { queues: [queue], leaseSeconds: 2, waitSeconds: 1, workerId: "w" };
    const route = "POST /tasks/claim/bulk";
    return (await this.send<{ tasks?: HeldTask[] }>({ route, body })).tasks ?? [];
  }

  /** Returns whether the task has finished, with this lease or another one. */
  async finish({ id, leaseToken }: HeldTask, state: "completed" | "failed"): Promise<boolean> {
    const outcome = state === "completed" ? { result: id } : { error: id };
    const body = { leaseToken, state, ...outcome };
    const { code } = await this.sendFor("POST /tasks/:id/result", id, body);
    return code === undefined || (await this.read(id)).state === state;
  }

  /** Counts a queue's unfinished tasks in all shards. */
  countUnfinished(queue: string): Promise<number> {
    const { script } = this;
    return script.call(async ({ routes }) => {
      let sum = 0;
      for (const shard of script.sim.shardIds) {
        const reads = routes.reads(shard);
        await reads.barrier();
        const counts = await reads.query(queueCountsQuery, { tenant: script.tenant, queue });
        if (counts) sum += counts.ready + counts.delayed + counts.waiting + counts.leased;
      }
      return sum;
    });
  }
}
