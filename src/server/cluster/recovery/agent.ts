/**
 * A process's part in the recovery of shards. It reports on its replicas with requests of kind
 * `rpcKinds.recovery`, which are JSON, and begins the incarnations that the table assigns to it.
 */
import { type ShardId, type StoreId, toShardId } from "../../../common/base/brand.ts";
import { decodeJson, encodeJson } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { copySettings, type SettingsCopy } from "../../../engine/shard/rebuild/settings-copy.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreAccess } from "../../ops/recover/recover.ts";
import { catchDecodeError } from "../../router/remote/remote-shard.ts";
import { type PeerRequest, replyWhenDone } from "../../router/remote/rpc-client.ts";
import { rpcKinds } from "../../router/remote/rpc-codec.ts";
import type { Network } from "../network.ts";
import { leadersOf } from "../placement/cluster-map.ts";
import type { FormerReplicas, ReplicaHost } from "../placement/replica-host.ts";
import {
  holdersOf,
  type Incarnation,
  incarnationOf,
  type PlacementTable,
} from "../placement/table.ts";
import type { ReplicaReport, ShardInspection } from "./plan.ts";
import type { StoppedStores } from "./stopped-stores.ts";

export interface RecoveryAgentDeps
  extends Pick<Effects, "clock" | "logger">,
    Pick<StoreAccess, "registry"> {
  readonly network: Pick<Network, "cluster" | "map" | "peers" | "view">;
  readonly replicas: Pick<ReplicaHost, "openReplicaOf" | "isClosing">;
  readonly stores: StoppedStores;
}

type AgentRequest =
  | { readonly kind: "inspect" }
  | { readonly kind: "reserve"; readonly version: number }
  /** Records the nodes that a dry run found unreachable, or returns those of the last one. */
  | { readonly kind: "saveDryRun"; readonly unreachable: readonly StoreId[] }
  | { readonly kind: "lastDryRun" }
  /** The settings of the shard as of now, which needs a leader. */
  | { readonly kind: "settings" }
  /** The settings in the local replica, if their version is above `after`. */
  | { readonly kind: "newerSettings"; readonly after: number };

interface AgentResponses {
  inspect: ShardInspection;
  reserve: boolean;
  saveDryRun: null;
  lastDryRun: readonly StoreId[];
  settings: SettingsCopy;
  newerSettings: SettingsCopy | null;
}

export class RecoveryAgent implements FormerReplicas {
  private readonly deps: RecoveryAgentDeps;
  private dryRun = { unreachable: [] as readonly StoreId[], untilMs: 0 };

  constructor(deps: RecoveryAgentDeps) {
    this.deps = deps;
  }

  /** Sends a request to the process that runs a node's replica. @throws QueueError */
  ask<Request extends AgentRequest>(
    storeId: StoreId,
    shard: number,
    request: Request,
  ): Promise<AgentResponses[Request["kind"]]> {
    type Response = AgentResponses[Request["kind"]];
    const { peers } = this.deps.network;
    const to = peers.addressOf(storeId, shard) ?? storeId;
    if (to === peers.self) return this.execute(toShardId(shard), request) as Promise<Response>;
    return new Promise((resolve, failed) => {
      const done = (body: Buffer) => resolve(decodeJson<Response>(body));
      const head = { shard, kind: rpcKinds.recovery };
      peers.calls.call(to, head, [encodeJson(request)], catchDecodeError({ done, failed }));
    });
  }

  /** @throws DecodeError */
  handleRequest(request: PeerRequest): void {
    const response = this.execute(toShardId(request.shard), decodeJson<AgentRequest>(request.body));
    replyWhenDone(request, response.then(encodeJson));
  }

  private get table(): PlacementTable {
    const { table } = this.deps.network.map;
    if (table) return table;
    throw new QueueError("no_leader", "this node does not belong to the cluster yet");
  }

  private async execute(shard: ShardId, request: AgentRequest): Promise<unknown> {
    try {
      if (request.kind === "inspect") return await this.inspect(shard);
      if (request.kind === "reserve") return this.deps.stores.reserve(request.version);
      if (request.kind === "saveDryRun") return this.saveDryRun(request.unreachable);
      if (request.kind === "lastDryRun") return this.lastDryRun();
      if (request.kind === "settings") return await this.currentSettings(shard);
      const settings = await this.localSettings(shard);
      return settings && settings.version > request.after ? settings : null;
    } catch (error) {
      if (!(error instanceof StorageError)) throw error;
      const text = `node ${this.deps.network.cluster.self.nodeId}: ${error.message}`;
      throw new QueueError("overloaded", text, { retryAfterSeconds: 1 });
    }
  }

  private saveDryRun(unreachable: readonly StoreId[]): null {
    const untilMs = this.deps.clock.monotonicMs() + constants.recoveryDryRunMs;
    this.dryRun = { unreachable, untilMs };
    return null;
  }

  private lastDryRun(): readonly StoreId[] {
    const { unreachable, untilMs } = this.dryRun;
    return this.deps.clock.monotonicMs() < untilMs ? unreachable : [];
  }

  private async inspect(shard: ShardId): Promise<ShardInspection> {
    const { network, stores } = this.deps;
    return {
      replica: await this.reportOn(shard),
      connected: [...network.cluster.connected.keys()],
      isLed: leadersOf(this.table, network.map).has(shard),
      reserved: stores.reserved,
    };
  }

  private async reportOn(shard: ShardId): Promise<ReplicaReport | null> {
    const replica = this.deps.replicas.openReplicaOf(shard);
    if (!replica) return (await this.readStopped(shard))?.report ?? null;
    const { incarnation, lastEntry: last, lastWriteMs } = replica;
    const { state, group } = replica.shard;
    const { voters, votersOutgoing } = group.status().membership;
    const quorums = votersOutgoing.length > 0 ? [voters, votersOutgoing] : [voters];
    return { incarnation, last, wallMs: state.wallMs, lastWriteMs, quorums };
  }

  private readStopped(shard: ShardId) {
    const { replicas, stores } = this.deps;
    if (replicas.isClosing(shard)) throw new StorageError("locked", `shard ${shard} is closing`);
    return stores.read(shard, incarnationOf(this.table, shard)?.id ?? 0);
  }

  private async localSettings(shard: ShardId): Promise<SettingsCopy | null> {
    const { registry, replicas } = this.deps;
    const state = replicas.openReplicaOf(shard)?.shard.state;
    return state
      ? copySettings(registry, state)
      : ((await this.readStopped(shard))?.settings ?? null);
  }

  private async currentSettings(number: ShardId): Promise<SettingsCopy> {
    const shard = this.deps.replicas.openReplicaOf(number)?.shard;
    if (!shard?.leads) throw new QueueError("no_leader", `shard ${number} has no leader`);
    await shard.reads.barrier();
    return copySettings(this.deps.registry, shard.state);
  }

  async continueAlone(incarnation: Incarnation): Promise<void> {
    const { stores, clock, logger } = this.deps;
    const { shard, source } = incarnation;
    const settings = await (shard === 0 ? this.newestSettings() : this.settingsOfLog());
    // The recovery may have lost meanwhile, and the replica then stays in its group.
    if (incarnationOf(this.table, shard)?.id !== incarnation.id) return;
    await stores.continueAlone(incarnation, settings, clock.wallMs());
    logger.warn("recovered a shard, which now gets its other replicas", { shard, source });
  }

  /** Reads the settings of shard 0, which has the settings log. */
  private settingsOfLog(): Promise<SettingsCopy> {
    const { view, peers } = this.deps.network;
    return this.ask(view.leaderOf(0)?.storeId ?? peers.self, 0, { kind: "settings" });
  }

  /** Finds the newest settings in the reachable replicas of the other shards. */
  private async newestSettings(): Promise<SettingsCopy | null> {
    const { map } = this.deps.network;
    let newest: SettingsCopy | null = null;
    for (const [shard, assignment] of this.table.shards.entries()) {
      for (const storeId of shard === 0 ? [] : holdersOf(assignment)) {
        if (!map.announcementOf(storeId)) continue;
        const after: number = newest?.version ?? 0;
        newest = (await this.ask(storeId, shard, { kind: "newerSettings", after })) ?? newest;
      }
    }
    return newest;
  }

  discard(shard: ShardId): Promise<void> {
    return this.deps.stores.discard(shard, this.table.incarnations ?? []);
  }
}
