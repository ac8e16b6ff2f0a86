/** Calls on single-shard queues, all of which go to the queue's home shard. */
import type { QueueError } from "../../../common/base/errors.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import type { FeatureContext } from "../feature.ts";
import type { QueueName } from "./single-shard.ts";
import { type QueueRequest, type QueueResponse, Submission } from "./submission.ts";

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

  /** Runs a request's transactions and its claim. @throws QueueError precondition_failed */
  async submit(request: QueueRequest): Promise<QueueResponse> {
    return new Submission(this.context, this.homeOf(request), request).run();
  }

  /** Returns why a settle that stores this many bytes is rejected now, or null. */
  checkResultSize(tenant: string, bytes: number): QueueError | null {
    return this.context.router.admission.checkResultSize(tenant, bytes);
  }

  /** Runs a linearizable query on the queue's home shard. */
  async query<Args extends QueueName, Result>(
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<Result> {
    return this.shards.query(this.homeOf(args), query, args);
  }
}
