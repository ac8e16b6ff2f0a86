/** `client.cluster`: monitors and operates the cluster. */

import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import { type Api, inputOf, splitOptions } from "../http/api.ts";
import { operationPath, withQuery } from "../http/encode.ts";
import { jsonField, optionalString } from "../http/json-source.ts";
import { errorOfAttempt } from "../http/request.ts";
import { parseUrls } from "../http/send.ts";
import type { CallOptions } from "../http/types/common.ts";

export interface NodeOptions extends CallOptions {
  /**
   * The base URL of the node to query. It gets the token only if it is one of the client's URLs
   * or a member of their cluster; otherwise the report omits the warnings that name queues. Defaults
   * to the node that responded last.
   */
  readonly url?: string | undefined;
}

/** `client.cluster`. The calls that change the cluster require the role `operator`. */
export interface ClusterCalls {
  /** Returns the tenant's totals, the nodes and the current problems. Requires the role `admin`. */
  getOverview(options?: CallOptions): Promise<types.OverviewRecord>;
  /** Returns the tenant's tasks and stored bytes, and their quotas. */
  getUsage(options?: CallOptions): Promise<types.UsageRecord>;
  /** Returns the tenant, roles and queues of the client's token or certificate. */
  getIdentity(options?: CallOptions): Promise<types.IdentityRecord>;
  /** Returns the nodes as seen by the responding node. */
  getNodes(options?: CallOptions): Promise<types.ClusterNodesRecord>;
  /** Returns the Raft groups as seen by the responding node. */
  getRaftStatus(options?: CallOptions): Promise<types.RaftStatusRecord>;
  /**
   * Returns one node's health report, even if the node cannot serve.
   * @throws QuorumQError draining if the node is unreachable, or timeout
   */
  getHealth(options?: NodeOptions): Promise<types.HealthRecord>;
  /**
   * Returns whether one node can serve and, if not, the reason.
   * @throws QuorumQError as for `getHealth`
   */
  getReadiness(
    options?: NodeOptions,
  ): Promise<{ readonly isReady: boolean; readonly reason: string | undefined }>;
  /** Returns the responding node's metrics in the text format of Prometheus. */
  getMetrics(options?: CallOptions): Promise<string>;
  /** Returns the OpenAPI description of the server's HTTP API. */
  getOpenApi(options?: CallOptions): Promise<Readonly<Record<string, unknown>>>;
  /**
   * Adds a running node that is waiting to join. Shards then move to it in the background.
   * Idempotent. Like the other membership changes, the call may take 15 s
   * longer than its timeout, because the cluster waits that long for a node.
   * @throws QuorumQError invalid_argument, or overloaded if another membership change is in
   *   progress
   */
  addMember(member: types.AddMemberRequest, options?: CallOptions): Promise<types.MembershipRecord>;
  /**
   * Changes the address of a member that has moved, and is running at the new address. It works
   * without a leader if the member completes a majority. Idempotent.
   * @throws QuorumQError not_found if it is not a member, or invalid_argument if it does not respond
   *   at that address
   */
  updateMember(
    id: string,
    change: types.UpdateMemberRequest,
    options?: CallOptions,
  ): Promise<types.MembershipRecord>;
  /**
   * Moves a node's replicas to the other nodes, and removes it from the cluster. `updatePlacement`
   * does the same without waiting.
   * @throws QuorumQError timeout if the moves take longer than 15 s, in which case they continue; or
   *   not_found if it is not a member, possibly because an earlier attempt removed it;
   *   invalid_argument if shards would lose their intended margin, unless `force` is set
   */
  removeMember(
    id: string,
    options?: types.RemoveMemberRequest & CallOptions,
  ): Promise<types.MembershipRecord>;
  /**
   * Checks whether every shard stays available if this node stops now, along with the reserved ones.
   * It is for monitoring: before you stop the node, call `reserveStop`.
   * @throws QuorumQError not_found if it is not a member
   */
  checkStop(id: string, options?: CallOptions): Promise<types.StopCheckRecord>;
  /**
   * Like `checkStop`. If the node may stop, later checks count it as stopped until it has restarted,
   * or for `ttlSeconds` (10 minutes). Meanwhile, a call for the same node is refused, unless it has the
   * same `holder` and thus renews the reservation. Any restart ends the permission, even after a crash.
   * @throws QuorumQError not_found if it is not a member
   */
  reserveStop(
    id: string,
    options?: types.ReserveStopRequest & CallOptions,
  ): Promise<types.StopCheckRecord>;
  /**
   * Ends the reservation of a node that will not stop. Idempotent.
   * @throws QuorumQError not_found if it is not a member; invalid_argument without its `holder` or `force`
   */
  releaseStop(id: string, options?: types.ReleaseStopRequest & CallOptions): Promise<void>;
  /** Returns the nodes and the margin of each shard, the moves and the plan. Any token may call it. */
  getPlacement(options?: CallOptions): Promise<types.PlacementRecord>;
  /**
   * Changes the placement, and returns while the shards move. Idempotent.
   * @throws QuorumQError not_found for an unknown node, invalid_argument on a standalone node or if
   *   too few nodes would remain
   */
  updatePlacement(
    change: types.UpdatePlacementRequest & CallOptions,
  ): Promise<types.PlacementRecord>;
  /**
   * Returns the placement and the plan as they would be after a change, without making it.
   * @throws QuorumQError as for `updatePlacement`
   */
  planPlacement(change: types.PlanPlacementRequest & CallOptions): Promise<types.PlacementRecord>;
  /**
   * Reports which shards have lost their majority, and what a recovery may lose. With `acceptLoss`, it
   * recovers them while the other shards serve. Safe to repeat.
   * @throws QuorumQError invalid_argument if a named shard has a majority, if a shard lacks a node
   *   that the last report reached, or if no copy of a shard is left and `allowEmpty` is not set
   */
  recoverShards(options?: types.RecoverShardsRequest & CallOptions): Promise<types.RecoveryRecord>;
  /**
   * Transfers leadership. The request is not retried, because writes pause during a transfer and a
   * second request without a target would move leadership again.
   * @throws QuorumQError invalid_argument if the target is unreachable, or timeout if it did not
   *   take over
   */
  transferLeader(
    options?: types.TransferLeaderRequest & CallOptions,
  ): Promise<types.MembershipRecord>;
  /**
   * Confirms that the clock is right after it was set back. Schedules run again at the future times
   * for which they created tasks while it was ahead, and the warning `clock_set_back` ends. Requires
   * the role operator.
   */
  repairClock(options?: CallOptions): Promise<void>;
  /**
   * Starts to rewrite the stores without their deleted data, and returns without waiting. Nodes
   * reclaim most space by themselves. In a Raft cluster the call affects only the responding node's
   * replicas, so use one client per node.
   */
  startCompaction(options?: CallOptions): Promise<types.CompactionRecord>;
  /** Returns the progress of `startCompaction`. */
  getCompaction(options?: CallOptions): Promise<types.CompactionRecord>;
  /**
   * Returns a backup as a tar archive, which `quorumq restore` reads. `timeoutMs` and `abortSignal` apply
   * until the stream starts. The stream fails if the connection breaks; cancel it to stop early.
   * @example await pipeline(await client.cluster.backup(), createWriteStream("backup.tar"));
   */
  backup(options?: types.BackupRequest & CallOptions): Promise<ReadableStream<Uint8Array>>;
}

export function createClusterCalls(api: Api): ClusterCalls {
  // A node waits this long for another one before it reports the reason.
  const waiting = { serverMs: constants.memberActionMs };
  const readingBackup = { serverMs: 3_600_000 };
  const open = async (id: "getMetrics" | "backup", options: CallOptions | undefined) => {
    const { fields, call } = inputOf(id, options);
    const path = withQuery(operationPath(id, []), fields);
    return api.calls.run(() => api.http.open(path, call, { isSlow: true }));
  };
  return {
    getUsage: (options) => api.call("getUsage", [], options),
    getOverview: (options) => api.call("getOverview", [], options, { acceptsPartial: true }),
    getIdentity: (options) => api.call("getIdentity", [], options),
    getNodes: (options) => api.call("getNodes", [], options),
    getRaftStatus: (options) => api.call("getRaftStatus", [], options),
    getHealth: async (options) =>
      (await probe(api, "getHealth", options)).body as types.HealthRecord,
    async getReadiness(options) {
      const { status, body } = await probe(api, "isReady", options);
      return { isReady: status === 200, reason: optionalString(body, "reason") };
    },
    getMetrics: async (options) => new Response(await open("getMetrics", options)).text(),
    getOpenApi: async (options) => Object(await api.call("getDescription", [], options)),
    addMember: (member, options) => api.submit("addMember", [], member, options, waiting),
    updateMember: (id, change, options) =>
      api.submit("updateMember", [id], change, options, waiting),
    removeMember: (id, options) => api.call("removeMember", [id], options, waiting),
    checkStop: (id, options) => api.call("checkStop", [id], options),
    reserveStop: (id, options) => api.call("reserveStop", [id], options),
    async releaseStop(id, options) {
      await api.call("releaseStop", [id], options);
    },
    getPlacement: (options) => api.call("getPlacement", [], options),
    updatePlacement: (change) => api.call("updatePlacement", [], change),
    planPlacement: (change) => api.call("planPlacement", [], change),
    recoverShards: (options) =>
      api.call("recoverShards", [], options, options?.backup ? readingBackup : waiting),
    transferLeader: (options) => api.call("transferLeader", [], options, { isRepeatable: false }),
    async repairClock(options) {
      await api.call("repairClock", [], options);
    },
    startCompaction: (options) => api.call("startCompaction", [], options),
    getCompaction: (options) => api.call("getCompaction", [], options),
    backup: (options) => open("backup", options),
  };
}

/** Queries one node without retries, because no other node can report its health. */
async function probe(api: Api, id: "getHealth" | "isReady", options: NodeOptions | undefined) {
  const { call } = splitOptions(options, ["url"]);
  const path = operationPath(id, []);
  const url = options?.url ?? undefined;
  const [base = null] = url === undefined ? [] : parseUrls(url, "url");
  const result = await api.calls.run(() => api.http.getFrom(base, path, call));
  if (result.kind === "lost") {
    const text = `${path}: no response in time: ${errorOfAttempt(result).message}`;
    throw new QuorumQError("timeout", text, { cause: result.cause });
  }
  const isReport = result.kind === "responded" && [200, 503].includes(result.status);
  if (isReport && typeof jsonField(result.body, "status") === "string") return result;
  throw errorOfAttempt(result);
}
