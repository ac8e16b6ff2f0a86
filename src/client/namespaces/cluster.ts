/** `client.cluster`: monitors and operates the cluster. */

import { constants } from "../../base/constants/index.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import { QuorumQError } from "../errors.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { decodeResponse, jsonField, optionalString } from "../http/decode.ts";
import { encodePath } from "../http/encode.ts";
import { errorOfAttempt } from "../http/request.ts";
import { parseUrls } from "../http/send.ts";
import type * as Cluster from "../http/types/cluster.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { IdentityRecord, OverviewRecord } from "../http/types/monitoring.ts";

/** `client.cluster`. The calls that change the cluster require the role `operator`. */
export interface ClusterCalls {
  /** Returns the tenant's totals, the nodes and the current problems. Requires the role `admin`. */
  getOverview(options?: CallOptions): Promise<OverviewRecord>;
  /** Returns the tenant, roles and queues of the client's token or certificate. */
  getIdentity(options?: CallOptions): Promise<IdentityRecord>;
  /** Returns the nodes as seen by the responding node. */
  getNodes(options?: CallOptions): Promise<Cluster.ClusterNodes>;
  /** Returns the Raft groups as seen by the responding node. */
  getRaftStatus(options?: CallOptions): Promise<Cluster.RaftStatus>;
  /**
   * Returns one node's health report, even if the node cannot serve.
   * @throws QuorumQError draining if the node is unreachable, or timeout
   */
  getHealth(options?: Cluster.NodeOptions): Promise<Cluster.NodeHealth>;
  /**
   * Returns whether one node can serve and, if not, the reason.
   * @throws QuorumQError as for `getHealth`
   */
  getReadiness(
    options?: Cluster.NodeOptions,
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
  addMember(member: Cluster.NewMember, options?: CallOptions): Promise<Cluster.Membership>;
  /**
   * Changes the address of a member that has moved, and is running at the new address. It works
   * without a leader if the member completes a majority. Idempotent.
   * @param change.raft - the host:port on which it now listens for other nodes
   * @throws QuorumQError not_found if it is not a member, or invalid_argument if it does not respond
   *   at that address
   */
  updateMember(
    id: string,
    change: { readonly raft: string },
    options?: CallOptions,
  ): Promise<Cluster.Membership>;
  /**
   * Moves a node's replicas to the other nodes, and removes it from the cluster. `updatePlacement`
   * does the same without waiting.
   * @throws QuorumQError timeout if the moves take longer than 15 s, in which case they continue; or
   *   not_found if it is not a member, possibly because an earlier attempt removed it
   */
  removeMember(id: string, options?: CallOptions): Promise<Cluster.Membership>;
  /** Returns the nodes of each shard, the moves and the plan. Any token may call it. */
  getPlacement(options?: CallOptions): Promise<Cluster.Placement>;
  /**
   * Changes the placement, and returns while the shards move. Idempotent.
   * @throws QuorumQError not_found for an unknown node, invalid_argument on a standalone node or if
   *   too few nodes would remain, or upgrading below feature level 11
   */
  updatePlacement(change: Cluster.PlacementChange & CallOptions): Promise<Cluster.Placement>;
  /**
   * Returns the placement and the plan as they would be after a change, without making it.
   * @throws QuorumQError as for `updatePlacement`
   */
  planPlacement(change: Cluster.PlannedChange & CallOptions): Promise<Cluster.Placement>;
  /**
   * Transfers leadership. The request is not retried, because writes pause during a transfer and a
   * second request without a target would move leadership again.
   * @param options.shard - defaults to all shards that the target does not lead
   * @param options.to - the id of the target node; defaults to any node
   * @throws QuorumQError invalid_argument if the target is unreachable, or timeout if it did not
   *   take over
   */
  transferLeader(
    options?: {
      readonly shard?: number | undefined;
      readonly to?: string | undefined;
    } & CallOptions,
  ): Promise<Cluster.Membership>;
  /**
   * Confirms that the clock is right after it was set back. Schedules run again at the future times
   * for which they created tasks while it was ahead, and the warning `clock_set_back` ends. Requires
   * the role operator.
   * @returns in `rescheduled`, the number of tasks of earlier releases whose `runAt` was corrected
   */
  repairClock(options?: CallOptions): Promise<{ readonly rescheduled: number }>;
  /**
   * Starts to rewrite the stores without their deleted data, and returns without waiting. Nodes
   * reclaim most space by themselves. In a Raft cluster the call affects only the responding node's
   * replicas, so use one client per node.
   */
  startCompaction(options?: CallOptions): Promise<Cluster.Compaction>;
  /** Returns the progress of `startCompaction`. */
  getCompaction(options?: CallOptions): Promise<Cluster.Compaction>;
  /**
   * Returns a backup as a tar archive, which `quorumq restore` reads. `timeoutMs` and `signal` apply
   * until the stream starts. The stream fails if the connection breaks; cancel it to stop early.
   * @example await pipeline(await client.cluster.backup(), createWriteStream("backup.tar"));
   */
  backup(options?: Cluster.BackupOptions): Promise<ReadableStream<Uint8Array>>;
}

const memberNames = namesOf<Cluster.NewMember>()(["id", "raft", "http", "grpc"]);

export function createClusterCalls(api: Api): ClusterCalls {
  // A node waits this long for another one before it reports the reason.
  const serverMs = constants.memberActionMs;
  const memberPath = (id: string) => encodePath`/v1/admin/members/${id}`;
  const open = async (path: string, options: CallOptions | undefined) =>
    api.calls.run(() => api.http.open(path, callOf(options).call, { isSlow: true }));
  return {
    getOverview: async (options) => api.get("overview", "/v1/admin/overview", callOf(options)),
    getIdentity: async (options) => api.get("identity", "/v1/identity", callOf(options)),
    getNodes: async (options) => api.get("clusterNodes", "/v1/cluster/nodes", callOf(options)),
    getRaftStatus: async (options) => api.get("raftStatus", "/v1/raft/status", callOf(options)),
    async getHealth(options) {
      const { body } = await probe(api, "/v1/health", options);
      const { status, ...rest } = decodeResponse("health", body);
      return { isReady: status === "ok", ...rest };
    },
    async getReadiness(options) {
      const { status, body } = await probe(api, "/readyz", options);
      return { isReady: status === 200, reason: optionalString(body, "reason") };
    },
    getMetrics: async (options) => new Response(await open("/metrics", options)).text(),
    getOpenApi: async (options) => Object(await api.get("raw", "/openapi.json", callOf(options))),
    async addMember(member, options) {
      const body = checkOptions(member, memberNames);
      return api.post("membership", "/v1/admin/members", callOf(options), { body, serverMs });
    },
    async updateMember(id, change, options) {
      const body = checkOptions(change, new Set(["raft"]));
      return api.put("membership", memberPath(id), callOf(options), { body, serverMs });
    },
    removeMember: async (id, options) =>
      api.delete("membership", memberPath(id), callOf(options), { serverMs }),
    getPlacement: async (options) => api.get("placement", "/v1/admin/placement", callOf(options)),
    async updatePlacement(change) {
      const input = inputOf(change, ["replicas", "drain", "remove", "undrain", "paused"]);
      return api.post("placement", "/v1/admin/placement", input);
    },
    async planPlacement(change) {
      const input = inputOf(change, ["replicas", "drain", "remove", "add", "zone"]);
      return api.post("placement", "/v1/admin/placement/plan", input);
    },
    async transferLeader(options) {
      // Here `to` is a node, not a time.
      const { to, ...others } = options ?? {};
      const input = inputOf<typeof others & { to?: never }, ["shard", "to"]>(others, [
        "shard",
        "to",
      ]);
      const request = { body: { ...input.fields, to }, isRepeatable: false };
      return api.post("membership", "/v1/admin/leader/transfer", input, request);
    },
    repairClock: async (options) =>
      api.post("clockRepair", "/v1/admin/clock/repair", callOf(options), { body: undefined }),
    startCompaction: async (options) =>
      api.post("compaction", "/v1/admin/compaction", callOf(options), { body: undefined }),
    getCompaction: async (options) =>
      api.get("compaction", "/v1/admin/compaction", callOf(options)),
    async backup(options) {
      inputOf(options, ["scope"]);
      const { scope, ...rest } = options ?? {};
      return open(scope ? encodePath`/v1/admin/backup?scope=${scope}` : "/v1/admin/backup", rest);
    },
  };
}

/** Queries one node without retries, because no other node can report its health. */
async function probe(api: Api, path: string, options: Cluster.NodeOptions | undefined) {
  const { fields, call } = inputOf(options, ["url"]);
  const [base = null] = fields.url === undefined ? [] : parseUrls(fields.url, "url");
  const result = await api.calls.run(() => api.http.getFrom(base, path, call));
  if (result.kind === "lost") {
    const text = `${path}: no response in time: ${errorOfAttempt(result).message}`;
    throw new QuorumQError("timeout", text, { cause: result.cause });
  }
  const isReport = result.kind === "responded" && [200, 503].includes(result.status);
  if (isReport && typeof jsonField(result.body, "status") === "string") return result;
  throw errorOfAttempt(result);
}
