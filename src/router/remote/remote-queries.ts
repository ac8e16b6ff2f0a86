/** Queries and task reads between nodes, for shards that have no replica on the requesting node. */

import { assert } from "../../base/assert.ts";
import { ByteReader, ByteWriter } from "../../base/bytes.ts";
import { QueueError } from "../../base/errors.ts";
import {
  asRequested,
  coreQueries,
  readTaskTails,
  taskReadCodec,
  type WaitsForOption,
  withOption,
  writeTaskTails,
} from "../../shard/queries/core-queries.ts";
import {
  type Query,
  type ShardReads,
  subtypedQueryNumber,
  tenantOfQuery,
} from "../../shard/queries/query.ts";
import type { TaskRead } from "../../shard/queries/task-reads.ts";
import {
  decodeJson,
  decodeJsonInSteps,
  encodeJsonInSteps,
  encodeWith,
  type WireCodec,
  wire,
} from "../../shard/queries/wire.ts";
import { runInStepsIfLong, type StepRunner } from "../scheduled-work.ts";
import type { RemoteShard } from "./remote-shard.ts";
import type { PeerRequest } from "./rpc-client.ts";
import { rpcKinds } from "./rpc-codec.ts";

/** Returns the reads of a shard on another node. */
export function remoteReads(remote: RemoteShard, inSteps: StepRunner): ShardReads {
  return {
    id: remote.id,
    // The other node runs a barrier before every query.
    barrier: () => Promise.resolve(),
    query: async <Args, Result>(query: Query<Args, Result>, args: Args) =>
      remote.request(rpcKinds.query, encodeQuery(query, args), (body) =>
        query.result
          ? query.result.read(new ByteReader(body))
          : runInStepsIfLong(inSteps, tenantOfQuery(args), decodeJsonInSteps<Result>(body)),
      ),
  };
}

function encodeQuery({ number, subtype, args: codec = wire.json() }: Query, args: unknown): Buffer {
  const out = new ByteWriter(256);
  out.u8(number);
  codec.write(out, subtype === undefined ? args : { about: subtype, ...(args as object) });
  return out.finish();
}

/** Serves the queries of other nodes. */
export class QueryServer {
  private readonly queries = new Map<number | string, Query>();
  private readonly inSteps: StepRunner;

  constructor(featureQueries: readonly Query[], inSteps: StepRunner) {
    this.inSteps = inSteps;
    for (const query of [...coreQueries, ...featureQueries]) {
      const key = query.subtype ?? query.number;
      assert(!this.queries.has(key), "query numbers and subtypes are unique", key);
      this.queries.set(key, query);
    }
  }

  /** @throws DecodeError; QueueError upgrading for a query that only a later release has */
  serve(reads: ShardReads, request: PeerRequest): void {
    const input = new ByteReader(request.body);
    const number = input.u8();
    const isSubtyped = number === subtypedQueryNumber;
    const key = isSubtyped ? decodeJson<{ about: string }>(request.body.subarray(1)).about : number;
    const query = this.queries.get(key);
    if (!query) throw new QueueError("upgrading", `this node does not support the query ${key}`);
    const args = (query.args ?? wire.json()).read(input);
    respond(request, async () => {
      await reads.barrier();
      const result = await reads.query(query, args);
      if (query.result) return encodeWith(query.result, result);
      return runInStepsIfLong(this.inSteps, tenantOfQuery(args), encodeJsonInSteps(result));
    });
  }
}

/** A request for one task. */
export interface TaskReadArgs extends WaitsForOption {
  readonly tenant: string;
  /** 16 bytes. */
  readonly id: Uint8Array;
  /** Selects the payload or the result: both together may exceed a frame. */
  readonly part: "task" | "result";
  /** How long to wait for the task to finish, in ms. */
  readonly waitMs: number;
}

const taskRequestCodec = withOption(
  "withWaitsFor",
  wire.struct<Omit<TaskReadArgs, "withWaitsFor">>({
    tenant: wire.latin1,
    id: wire.taskId,
    part: wire.oneOf(["task", "result"]),
    waitMs: wire.rounded(),
  }),
);

const taskResponseCodec: WireCodec<TaskRead> = {
  write(out, task) {
    taskReadCodec.write(out, task);
    writeTaskTails(out, [task]);
  },
  read: (input) => readTaskTails(input, [taskReadCodec.read(input)])[0] as TaskRead,
};

/** @throws QueueError not_found, no_leader, unknown_outcome */
export function readRemoteTask(remote: RemoteShard, args: TaskReadArgs): Promise<TaskRead> {
  return remote.request(rpcKinds.read, encodeWith(taskRequestCodec, args), (body) =>
    taskResponseCodec.read(new ByteReader(body)),
  );
}

/** @throws DecodeError */
export function serveTaskRead(
  request: PeerRequest,
  read: (args: TaskReadArgs) => Promise<TaskRead>,
): void {
  const args = taskRequestCodec.read(new ByteReader(request.body));
  respond(request, async () => {
    const omitted = args.part === "task" ? { result: null } : { payload: Buffer.alloc(0) };
    return encodeWith(taskResponseCodec, { ...asRequested(await read(args), args), ...omitted });
  });
}

function respond(request: PeerRequest, work: () => Promise<Buffer>): void {
  work()
    .then((body) => request.reply([body]))
    // `reply` throws if the response exceeds a frame, which must not stop the process.
    .catch((error: unknown) =>
      request.reject(error instanceof QueueError ? error : new QueueError("internal", "failed")),
    );
}
