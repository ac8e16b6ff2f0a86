/**
 * Recovers shards that have lost their majority, while the others serve.
 *
 * 1. This node inspects the reachable holders of each shard, and chooses a source (plan.ts).
 * 2. One change of the placement table begins a new *incarnation* of each shard. Nothing has changed
 *    before it, and everything after it is derived from the table, so a recovery resumes after any crash.
 * 3. Every node stops its replica of an earlier incarnation. The first voter makes its store a group of
 *    one (stopped-stores.ts), and serves.
 * 4. While the shard has a leader, the others delete their replicas, or set aside those with writes that
 *    the source lacks. The planner adds voters as for any other shard.
 *
 * A node that is absent in step 1 loses its copy, however good. So every node remembers which ones the last
 * dry run has shown to be unreachable, and the absence of any other holder refuses the recovery.
 *
 * Replicas of different incarnations ignore each other's frames, and no request is routed to an earlier one.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { AppliedPoint } from "../../../engine/shard/checkpoint.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import type { Network } from "../network.ts";
import { leadersOf } from "../placement/cluster-map.ts";
import { editTable } from "../placement/edits.ts";
import { removedText } from "../placement/margin-texts.ts";
import {
  holdersOf,
  type Incarnation,
  incarnationOf,
  isBeginning,
  isListed,
  type PlacementTable,
  type ShardAssignment,
  without,
} from "../placement/table.ts";
import type { RecoveryAgent } from "./agent.ts";
import {
  beginIncarnations,
  bestReplicaOf,
  type Inspections,
  versionAfterLoss,
  whyNotLost,
} from "./plan.ts";
import type { StoppedStores } from "./stopped-stores.ts";

export interface RecoveryOrder {
  /** Defaults to all that are lost. */
  readonly shards?: readonly number[] | undefined;
  /** A location that this node can read. */
  readonly backup?: string | undefined;
  readonly allowEmpty?: boolean | undefined;
  /** Without it, nothing changes. */
  readonly acceptLoss?: boolean | undefined;
  readonly minToken: number;
}

export interface RecoveryOutcome {
  /** This node's table afterwards. */
  readonly table: PlacementTable;
  /** The incarnations that the order has begun, or would begin. */
  readonly begun: readonly Omit<Incarnation, "id">[];
}

/** A verified store from a backup. */
export interface UnpackedShard {
  readonly shard: number;
  readonly kvPath: string;
  readonly last: AppliedPoint;
  readonly wallMs: number;
}

export interface RecoveryServiceDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  readonly network: Pick<Network, "cluster" | "map" | "store" | "startupCheck">;
  readonly agent: Pick<RecoveryAgent, "ask">;
  readonly stores: Pick<StoppedStores, "stage" | "unstage">;
  /** Unpacks those of the shards that a backup has. Their stores exist until `use` resolves. */
  unpack<T>(
    backup: string,
    shards: readonly number[],
    use: (unpacked: readonly UnpackedShard[]) => Promise<T>,
  ): Promise<T>;
}

/** The lost shards, as of one table. */
interface Losses {
  readonly table: PlacementTable;
  readonly byShard: ReadonlyMap<number, Inspections>;
  /** The nodes that were unreachable before the first inspection. */
  readonly unreachable: readonly StoreId[];
}

const pollMs = 50;

export class RecoveryService {
  private readonly deps: RecoveryServiceDeps;
  private isRunning = false;

  constructor(deps: RecoveryServiceDeps) {
    this.deps = deps;
  }

  private get self(): StoreId {
    return this.deps.network.cluster.self.storeId;
  }

  /**
   * Resolves when the shards serve, or after `constants.memberActionMs`. It is safe to repeat.
   * @throws QueueError invalid_argument for a refusal; no_leader, overloaded, unknown_outcome
   */
  async recover(order: RecoveryOrder): Promise<RecoveryOutcome> {
    if (this.isRunning) throw busy("this node is already preparing a recovery");
    this.isRunning = true;
    const begun = await this.prepare(order).finally(() => {
      this.isRunning = false;
    });
    if (order.acceptLoss) await this.waitUntilServed();
    return { table: this.deps.network.map.table as PlacementTable, begun };
  }

  private async prepare(order: RecoveryOrder): Promise<RecoveryOutcome["begun"]> {
    const losses = await this.findLosses(order.shards);
    const lost = [...losses.byShard.keys()];
    if (order.shards && lost.length > 0 && !lost.includes(0)) await this.requireTableShard(losses);
    if (!order.acceptLoss) await this.saveDryRun(losses);
    if (lost.length === 0) return [];
    const proceed = async (unpacked: readonly UnpackedShard[]) =>
      order.acceptLoss
        ? this.begin(order, await this.confirm(order, losses, unpacked), unpacked)
        : this.chooseSources(order, losses, unpacked);
    return order.backup === undefined ? proceed([]) : this.deps.unpack(order.backup, lost, proceed);
  }

  /** @throws QueueError invalid_argument if shard 0 is lost, which no retry would change */
  private async requireTableShard({ table }: Losses): Promise<void> {
    if (leadersOf(table, this.deps.network.map).has(0)) return;
    if (!(await this.findLosses(undefined)).byShard.has(0)) return;
    const reason =
      "shard 0, which stores the placement, is lost too: recover it first, or with them";
    throw refusal("shards", reason);
  }

  /** The order that follows may reach any node. */
  private async saveDryRun({ table, unreachable }: Losses): Promise<void> {
    const save = (id: StoreId) =>
      this.deps.agent.ask(id, 0, { kind: "saveDryRun", unreachable }).catch(ignoreQueueError);
    await Promise.all(without(storeIdsOf(table), unreachable).map(save));
  }

  /**
   * Inspects the shards again, because nodes may have left or returned while a backup was read. Without a
   * dry run, `first` takes its place, once restarting nodes have had time to return.
   * @throws QueueError invalid_argument if a shard lacks a holder whose loss has not been accepted
   */
  private async confirm(order: RecoveryOrder, first: Losses, unpacked: readonly UnpackedShard[]) {
    let accepted = await this.deps.agent.ask(this.self, 0, { kind: "lastDryRun" });
    if (accepted.length === 0) {
      // An order that is refused anyway does not wait.
      this.chooseSources(order, first, unpacked);
      await this.sleep(constants.recoveryWaitMs);
      accepted = first.unreachable;
    }
    const losses = await this.findLosses([...first.byShard.keys()]);
    const { nodes, shards } = losses.table;
    for (const [shard, inspections] of losses.byShard) {
      const absent = without(holdersOf(shards[shard] as ShardAssignment), [...inspections.keys()]);
      const node = nodes.find(({ storeId }) => without(absent, accepted).includes(storeId));
      if (!node) continue;
      const reason = `${node.nodeId} has become unreachable, and may have the best copy of shard ${shard}: start it, or do a new dry run to see what its loss costs`;
      throw refusal("acceptLoss", reason);
    }
    return losses;
  }

  /** Returns the newest table that this node can get. */
  private async currentTable(): Promise<PlacementTable> {
    const { cluster, map, store, startupCheck } = this.deps.network;
    const stored = map.table && leadersOf(map.table, map).has(0) ? await store.read() : null;
    if (stored) map.adopt(stored);
    const { table } = map;
    if (cluster.isRemoved) throw new QueueError("invalid_argument", removedText);
    if (!table?.version || !isListed(table, this.self)) {
      const text = "this node does not belong to the cluster: use a member that has kept its store";
      throw new QueueError("invalid_argument", text);
    }
    const isBehind = table.nodes.some(
      ({ storeId }) => (map.announcementOf(storeId)?.tableVersion ?? 0) > table.version,
    );
    if (isBehind || startupCheck.suspension() !== "") throw busy("this node is catching up");
    return table;
  }

  /** @param named - shards that must be lost, unless they are being recovered already */
  private async findLosses(named: readonly number[] | undefined): Promise<Losses> {
    const { map } = this.deps.network;
    const table = await this.currentTable();
    const unreachable = storeIdsOf(table).filter((id) => !map.announcementOf(id));
    const byShard = new Map<number, Inspections>();
    for (const shard of named?.toSorted((a, b) => a - b) ?? table.shards.keys()) {
      if (!table.shards[shard]) throw refusal("shards", `must be below ${table.shards.length}`);
      const firstVoter = incarnationOf(table, shard)?.firstVoter;
      if (firstVoter && isBeginning(table, shard) && map.announcementOf(firstVoter)) continue;
      const inspections = leadersOf(table, map).has(shard)
        ? null
        : await this.inspect(table, shard);
      const reason = inspections ? whyNotLost(table, shard, inspections) : "has a leader";
      if (inspections && reason === "") byShard.set(shard, inspections);
      else if (named) throw refusal("shards", `shard ${shard} ${reason}, so it is not recovered`);
    }
    return { table, byShard, unreachable };
  }

  /**
   * Asks the reachable holders. It asks all nodes for shard 0, since any may have a reservation, and
   * after a recovery, since any may have a replica that the table no longer lists.
   */
  private async inspect(table: PlacementTable, shard: number): Promise<Inspections> {
    const { network, agent } = this.deps;
    const holders = holdersOf(table.shards[shard] as ShardAssignment);
    const candidates = shard === 0 || table.incarnations?.length ? storeIdsOf(table) : holders;
    const asked = candidates.filter((id) => network.map.announcementOf(id));
    const ask = async (id: StoreId) =>
      [id, await agent.ask(id, shard, { kind: "inspect" })] as const;
    return new Map(await Promise.all(asked.map(ask)));
  }

  /** @throws QueueError invalid_argument if the order would leave a shard empty without allowing that */
  private chooseSources(order: RecoveryOrder, losses: Losses, unpacked: readonly UnpackedShard[]) {
    const begun = [...losses.byShard].map(([shard, inspections]) => {
      const backup = unpacked.find((one) => one.shard === shard);
      return this.chooseSource(losses.table, shard, inspections, backup, order.minToken);
    });
    const empty = begun.filter(({ source }) => source === "empty").map(({ shard }) => shard);
    if (empty.length > 0 && order.acceptLoss && !order.allowEmpty) {
      const reason = `no copy of shard ${empty.join(", ")} is left: name a backup that has one, or allow that it continues empty`;
      throw refusal("allowEmpty", reason);
    }
    return begun;
  }

  private async begin(order: RecoveryOrder, losses: Losses, unpacked: readonly UnpackedShard[]) {
    const { stores, logger } = this.deps;
    const begun = this.chooseSources(order, losses, unpacked);
    if (begun.length === 0) return begun;
    for (const { shard, kvPath } of unpacked) {
      if (begun.some((one) => one.shard === shard && one.source === "backup"))
        stores.stage(shard, kvPath);
    }
    try {
      await this.commit(losses, begun);
    } catch (error) {
      this.unstageSuperseded(losses.table, unpacked);
      throw error;
    }
    for (const { shard, source, nodeId: node, lastIndex, completeMs } of begun) {
      const fields = { shard, source, node, lastIndex, completeMs };
      logger.warn("recovering a shard: its later writes are lost", fields);
    }
    return begun;
  }

  /** Deletes the stores that no commit can use any more, not even one whose outcome is unknown. */
  private unstageSuperseded(inspected: PlacementTable, unpacked: readonly UnpackedShard[]): void {
    const { network, stores } = this.deps;
    const table = network.map.table ?? inspected;
    for (const { shard } of unpacked) {
      if (table.shards[shard]?.version === inspected.shards[shard]?.version) continue;
      if (incarnationOf(table, shard)?.firstVoter !== this.self) stores.unstage(shard);
    }
  }

  /** The positions of a backup and a replica may be of different incarnations, so time decides. */
  private chooseSource(
    table: PlacementTable,
    shard: number,
    inspections: Inspections,
    backup: UnpackedShard | undefined,
    minToken: number,
  ): Omit<Incarnation, "id"> {
    const current = incarnationOf(table, shard)?.id ?? 0;
    const best = bestReplicaOf(inspections, current);
    const replica = best && best.wallMs >= (backup?.wallMs ?? 0) ? best : null;
    const firstVoter = replica?.storeId ?? this.self;
    return {
      shard,
      source: replica ? "replica" : backup ? "backup" : "empty",
      firstVoter,
      nodeId: table.nodes.find(({ storeId }) => storeId === firstVoter)?.nodeId ?? "",
      follows: replica?.incarnation ?? current,
      lastIndex: (replica ?? backup)?.last.index ?? 0,
      lastTerm: (replica ?? backup)?.last.term ?? 0,
      lastWriteMs: replica?.lastWriteMs ?? backup?.wallMs ?? 0,
      completeMs: (replica ?? backup)?.wallMs ?? 0,
      beganMs: this.deps.clock.wallMs(),
      minToken,
    };
  }

  private async commit({ table, byShard }: Losses, begun: RecoveryOutcome["begun"]): Promise<void> {
    const { network, agent } = this.deps;
    const { map, store } = network;
    const edit = (current: PlacementTable, version: number) => {
      // While shard 0 fails over, a shard may regain its majority, and finish a move away from the source.
      const led = begun.find(({ shard }) => leadersOf(current, map).has(shard));
      if (led) throw refusal("shards", `shard ${led.shard} has a leader, so it is not recovered`);
      const isUnchanged = begun.every(
        ({ shard, firstVoter }) =>
          current.shards[shard]?.version === table.shards[shard]?.version &&
          current.shards[shard]?.isMoving === table.shards[shard]?.isMoving &&
          isListed(current, firstVoter),
      );
      if (!isUnchanged || current.version >= version) throw busy("the placement has changed");
      return beginIncarnations(current, version, begun, map);
    };
    const inspections = byShard.get(0);
    if (!inspections) {
      if (!leadersOf(table, map).has(0)) {
        const text =
          "shard 0, which stores the placement, has no leader: if it is lost, recover it too";
        throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
      }
      await editTable(store, map, (current) => edit(current, current.version + 1));
      return;
    }
    // If this node stopped with a table that no other has seen, it must not supersede a later attempt.
    const version = versionAfterLoss(table, inspections, this.self, this.deps.clock.wallMs());
    const reserve = (id: StoreId) => agent.ask(id, 0, { kind: "reserve", version });
    if ((await Promise.all([...inspections.keys()].map(reserve))).includes(false))
      throw busy("another node is recovering shard 0");
    // The nodes pass it on, and the next leader of shard 0 stores it.
    map.adopt(edit(map.table ?? table, version));
  }

  private async waitUntilServed(): Promise<void> {
    const { network, clock } = this.deps;
    const untilMs = clock.monotonicMs() + constants.memberActionMs;
    const isPending = () => {
      const { table } = network.map;
      return table?.incarnations?.some(({ shard }) => isBeginning(table, shard));
    };
    while (isPending() && clock.monotonicMs() < untilMs) await this.sleep(pollMs);
  }

  private sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.deps.timers.after(ms, resolve));
  }
}

function storeIdsOf({ nodes }: PlacementTable): StoreId[] {
  return nodes.map(({ storeId }) => storeId);
}

function refusal(field: string, reason: string): QueueError {
  return new QueueError("invalid_argument", `${field}: ${reason}`, { field });
}

function busy(reason: string): QueueError {
  return new QueueError("overloaded", reason, { retryAfterSeconds: 1 });
}
