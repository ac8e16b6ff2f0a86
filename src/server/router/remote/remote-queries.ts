/** Queries and task reads between nodes, for shards that have no replica on the requesting node. */

import { assert } from "../../../common/base/assert.ts";
import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import {
  decodeWith,
  encodeWith,
  enumOf,
  field,
  jsonOf,
  recordOf,
  rounded,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { coreQueries, taskReadCodec } from "../../../engine/shard/queries/core-queries.ts";
import {
  type Query,
  type ShardReads,
  tenantOfQuery,
  type WaitingQuery,
} from "../../../engine/shard/queries/query.ts";
import type { TaskRead } from "../../../engine/shard/queries/task-reads.ts";
import { runSlicedIfLong, type SliceRunner } from "../scheduled-work.ts";
import type { TopicWatches, WaitOptions } from "../watches.ts";
import { decodeJsonInSlices, encodeJsonInSlices } from "./json-lines.ts";
import type { RemoteShard } from "./remote-shard.ts";
import { type PeerRequest, replyWhenDone } from "./rpc-client.ts";
import { rpcKinds } from "./rpc-codec.ts";

/** Returns the reads of a shard on another node. */
export function remoteReads(remote: RemoteShard, inSlices: SliceRunner): ShardReads {
  return {
    id: remote.id,
    // The other node runs a barrier before every query.
    barrier: () => Promise.resolve(),
    query: async <Args, Result>(query: Query<Args, Result>, args: Args) =>
      remote.request(rpcKinds.query, encodeQuery(query, args), (body) =>
        query.result
          ? decodeWith(query.result, body)
          : runSlicedIfLong(inSlices, tenantOfQuery(args), decodeJsonInSlices<Result>(body)),
      ),
  };
}

/** Lets another node wait for a query's result, for at most `constants.peerWaitMs`. */
export function waitRemotely<Args extends object, Result>(
  reads: ShardReads,
  query: WaitingQuery<Args, Result>,
  args: Args,
  { waitMs, signal }: WaitOptions,
): Promise<Result> {
  if (signal?.aborted === true) return reads.query(query, args);
  return new Promise((resolve, reject) => {
    // The other node cannot be told to stop waiting, so a second request overtakes the first.
    const overtake = () => reads.query(query, args).then(resolve, reject);
    signal?.addEventListener("abort", overtake);
    reads
      .query(query, { ...args, waitMs: Math.ceil(Math.min(waitMs, constants.peerWaitMs)) })
      .then(resolve, reject)
      .finally(() => signal?.removeEventListener("abort", overtake));
  });
}

function encodeQuery({ name, args: codec = jsonOf() }: Query, args: unknown): Buffer {
  const out = new ByteWriter(256);
  out.latin1(name);
  codec.write(out, args);
  return out.finish();
}

/** Serves the queries of other nodes. */
export class QueryServer {
  private readonly queries = new Map<string, Query>();
  private readonly inSlices: SliceRunner;
  private readonly watches: TopicWatches | undefined;

  /** @param watches - without them, a `WaitingQuery` responds at once */
  constructor(featureQueries: readonly Query[], inSlices: SliceRunner, watches?: TopicWatches) {
    this.watches = watches;
    this.inSlices = inSlices;
    for (const query of [...coreQueries, ...featureQueries]) {
      assert(!this.queries.has(query.name), "query names are unique", query.name);
      this.queries.set(query.name, query);
    }
  }

  /** @throws DecodeError; QueueError upgrading for a query that only a later release has */
  serve(reads: ShardReads, request: PeerRequest): void {
    const input = new ByteReader(request.body);
    const name = input.latin1();
    const query = this.queries.get(name);
    if (!query) throw new QueueError("upgrading", `this node does not support the query ${name}`);
    const args = (query.args ?? jsonOf()).read(input);
    const encode = (result: unknown) =>
      query.result
        ? encodeWith(query.result, result)
        : runSlicedIfLong(this.inSlices, tenantOfQuery(args), encodeJsonInSlices(result));
    replyWhenDone(request, this.run(reads, query, args).then(encode));
  }

  private async run(reads: ShardReads, query: Query, args: unknown): Promise<unknown> {
    if (this.watches && "topicOf" in query) {
      const { waitMs = 0, ...own } = args as { readonly waitMs?: number };
      if (waitMs > 0)
        return this.watches.repeatQuery(reads, query as WaitingQuery, own, { waitMs });
    }
    await reads.barrier();
    return reads.query(query, args);
  }
}

/** A request for one task. */
export interface TaskReadArgs {
  readonly tenant: string;
  /** 16 bytes. */
  readonly id: Uint8Array;
  /** Selects the payload or the result: both together may exceed a frame. */
  readonly part: "task" | "result";
  /** How long to wait for the task to finish, in ms. */
  readonly waitMs: number;
}

const taskRequestCodec = recordOf<TaskReadArgs>({
  tenant: field.latin1,
  id: field.taskId,
  part: enumOf(["task", "result"]),
  waitMs: rounded(),
});

/** @throws QueueError not_found, no_leader, unknown_outcome */
export function readRemoteTask(remote: RemoteShard, args: TaskReadArgs): Promise<TaskRead> {
  return remote.request(rpcKinds.read, encodeWith(taskRequestCodec, args), (body) =>
    decodeWith(taskReadCodec, body),
  );
}

/** @throws DecodeError */
export function serveTaskRead(
  request: PeerRequest,
  read: (args: TaskReadArgs) => Promise<TaskRead>,
): void {
  const args = decodeWith(taskRequestCodec, request.body);
  const omitted = args.part === "task" ? { result: null } : { payload: Buffer.alloc(0) };
  const respond = async () => encodeWith(taskReadCodec, { ...(await read(args)), ...omitted });
  replyWhenDone(request, respond());
}
