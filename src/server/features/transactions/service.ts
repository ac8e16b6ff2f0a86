/** Calls on single-shard queues, all of which go to the queue's home shard. */
import type { QueueError } from "../../../common/base/errors.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import type { ShardRoutes } from "../../router/shard-routes.ts";
import type { FeatureContext } from "../feature.ts";
import { queueCapacityQuery } from "./queries.ts";
import type { QueueName } from "./single-shard.ts";
import { type QueueRequest, type QueueResponse, Submission } from "./submission.ts";

type RequestName = Pick<QueueRequest, "tenant" | "queue" | "session" | "sequence">;

/** The requests of sessions that each node is handling. A service exists for only one request. */
const runningByNode = new WeakMap<ShardRoutes, Map<string, Promise<unknown>>>();

function keyOf({ tenant, queue, session }: RequestName, sequence: number): string {
  return `${tenant}\0${queue}\0${sequence}\0${session}`;
}

export class TransactionService {
  readonly context: FeatureContext;
  readonly shards: ShardClient;

  constructor(context: FeatureContext) {
    this.context = context;
    this.shards = context.shards;
  }

  /** Returns the queue's home shard. */
  homeOf({ tenant, queue }: QueueName): number {
    return this.shards.shardOf(tenant, queue);
  }

  private get running(): Map<string, Promise<unknown>> {
    const { routes } = this.shards;
    let running = runningByNode.get(routes);
    if (running === undefined) {
      running = new Map();
      runningByNode.set(routes, running);
    }
    return running;
  }

  /** Makes a request that follows this one wait for `handling`, rather than be logged too early. */
  async holdFollower<Result>(request: RequestName, handling: Promise<Result>): Promise<Result> {
    if (request.session === "") return handling;
    const { running } = this;
    const key = keyOf(request, request.sequence);
    running.set(key, handling);
    try {
      return await handling;
    } finally {
      if (running.get(key) === handling) running.delete(key);
    }
  }

  /** Runs a request's transactions and its claim. @throws QueueError precondition_failed */
  async submit(request: QueueRequest): Promise<QueueResponse> {
    const earlier = request.follows && this.running.get(keyOf(request, request.follows.sequence));
    if (earlier) await earlier.catch(() => undefined);
    return new Submission(this.context, this.homeOf(request), request).run();
  }

  /** Returns why a settle that stores this many bytes is rejected now, or null. */
  checkResultSize(tenant: string, bytes: number): QueueError | null {
    return this.context.router.admission.checkResultSize(tenant, bytes);
  }

  /** Returns what a queue and its tenant accept now. `refusal` applies to everything that is stored. */
  async capacityOf(name: QueueName) {
    const { tenant, queue } = name;
    const { isClosed, values } = await this.query(queueCapacityQuery, name);
    const { admission } = this.context.router;
    const [tasks, bytes] = [admission.freeTasks(tenant), admission.freeBytes(tenant)];
    return {
      isClosed,
      isNew: !admission.usage.hasQueue(tenant, queue),
      refusal: admission.checkGrowth(this.homeOf(name), tenant),
      free: {
        ...(Number.isFinite(tasks) && { tasks: Math.max(tasks, 0) }),
        ...(Number.isFinite(bytes) && { storedBytes: Math.max(bytes, 0) }),
        queues: Math.max(admission.quotas.queues - admission.usage.queues(tenant), 0),
        values,
      },
    };
  }

  /** Runs a linearizable query on the queue's home shard. */
  async query<Args extends QueueName, Result>(
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<Result> {
    return this.shards.query(this.homeOf(args), query, args);
  }
}
