/**
 * Runs the planner on the leader of shard 0, and commits its steps. Its only state is the time
 * at which each node became unreachable, so any node can take over. A deposed controller does no harm,
 * because every write is a compare-and-set.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import type { ClusterMap, PlacementStore } from "./cluster-map.ts";
import type { Measurement } from "./margin.ts";
import { advanceTable } from "./planner.ts";
import { recordRefusals } from "./refusals.ts";
import { dropEndedReservations } from "./stop-reservations.ts";
import type { PlacementNode, PlacementTable } from "./table.ts";
import { invalidFieldOf } from "./table-codec.ts";

export interface PlacementControllerDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  readonly map: ClusterMap;
  readonly store: PlacementStore;
  /** Returns the term in which this node leads shard 0, or null. */
  readonly leaderTerm: () => number | null;
  /** Surveys the nodes, which shows the reserved ones that have restarted. */
  readonly measure: () => Promise<Measurement | null>;
  /** How long a node is unreachable before its replicas are rebuilt; 0 for never. */
  readonly repairMs: number;
  readonly concurrentMoves: number;
}

export class PlacementController {
  private readonly deps: PlacementControllerDeps;
  private readonly unsubscribe: () => void;
  private readonly unreachableSince = new Map<StoreId, number>();
  private term: number | null = null;
  /** The version in shard 0; null if it must be read first. */
  private storedVersion: number | null = null;
  /** Whether the planner's input may have changed since the last step. */
  private isDirty = true;
  /** The summary of the last input for which there was nothing to do. */
  private plannedInput = "";
  /** The last survey that was made for the reservations. */
  private measured: Measurement | null = null;
  private isRunning = false;
  private isStopped = false;

  constructor(deps: PlacementControllerDeps) {
    this.deps = deps;
    this.unsubscribe = deps.map.onChange(() => {
      this.isDirty = true;
      this.poll();
    });
    this.tick();
  }

  stop(): void {
    this.isStopped = true;
    this.unsubscribe();
  }

  private tick(): void {
    if (this.isStopped) return;
    this.deps.timers.after(constants.placementTickMs, () => this.tick()).unref?.();
    // A refusal may have expired.
    this.isDirty ||= this.deps.map.table?.shards.some(({ refusals }) => refusals?.length) === true;
    this.poll();
    if (this.term !== null && this.deps.map.table?.stopReservations?.length) void this.survey();
  }

  private async survey(): Promise<void> {
    this.measured = await this.deps.measure();
    this.isDirty = true;
    this.poll();
  }

  private poll(): void {
    const { map, timers, leaderTerm } = this.deps;
    const term = this.isStopped ? null : leaderTerm();
    if (term !== this.term) {
      this.term = term;
      this.storedVersion = null;
      this.isDirty = true;
      // This node may have been the one that was cut off.
      this.unreachableSince.clear();
    }
    const { table } = map;
    if (term === null) return;
    if (table) this.watchNodes(table);
    if (!this.isDirty || this.isRunning) return;
    this.isRunning = true;
    // Changes that arrive together share a step.
    timers.soon(async () => {
      this.isDirty = false;
      const isDone = await this.step().catch(ignoreQueueError);
      this.isRunning = false;
      if (!isDone) {
        this.storedVersion = null;
        this.isDirty = true;
      }
      // After an error, the next tick or change tries again.
      if (this.isDirty && isDone !== null) this.poll();
    });
  }

  /** Tracks which nodes are unreachable, and notices when one is dead or has changed its zone. */
  private watchNodes(table: PlacementTable): void {
    const { map, clock } = this.deps;
    for (const node of table.nodes) {
      const { storeId } = node;
      if (map.announcementOf(storeId)) this.unreachableSince.delete(storeId);
      else if (!this.unreachableSince.has(storeId)) {
        this.unreachableSince.set(storeId, clock.monotonicMs());
      }
      this.isDirty ||= this.observe(table, node) !== node;
    }
  }

  /** Commits the next version, if one is due. Resolves with false if another change came first. */
  private async step(): Promise<boolean> {
    const { map, store, clock, concurrentMoves } = this.deps;
    if (this.storedVersion !== map.table?.version) {
      const stored = await store.read();
      if (stored) map.adopt(stored);
      this.storedVersion = stored?.version ?? 0;
    }
    const { table } = map;
    const { storedVersion } = this;
    if (!table || table.version < storedVersion || this.term === null || this.isStopped)
      return true;
    // If shard 0 has lost its table or was restored, the newest table of any node continues.
    const isAhead = ({ storeId }: PlacementNode) =>
      (map.announcementOf(storeId)?.tableVersion ?? 0) > table.version;
    if (table.nodes.some(isAhead) || (table.version === 0 && invalidFieldOf(table))) return true;
    // A new table makes every node announce again, which is no reason to plan again.
    const input = this.summarize(table);
    const wallMs = clock.wallMs();
    const survey = this.measured?.table === table ? this.measured.survey : [];
    const recorded = recordRefusals(dropEndedReservations({ table, survey }, wallMs), map, wallMs);
    if (input === this.plannedInput && table.version === storedVersion && recorded === table)
      return true;
    let next = table;
    if (table.version === storedVersion) {
      const nodes = table.nodes.map((node) => this.observe(table, node));
      const isSame = nodes.every((node, i) => node === table.nodes[i]);
      next = isSame ? recorded : { ...recorded, nodes };
      if (table.version > 0) next = advanceTable(next, map, concurrentMoves);
      if (next === table && table.version > 0) {
        this.plannedInput = input;
        return true;
      }
      const shards = next.shards.map((shard) =>
        shard.isMoving && !shard.startedAtMs ? { ...shard, startedAtMs: wallMs } : shard,
      );
      next = { ...next, shards, version: table.version + 1 };
    }
    if (!(await store.write(next, storedVersion))) return false;
    this.storedVersion = next.version;
    this.isDirty = true;
    this.log(table, next);
    map.adopt(next);
    return true;
  }

  /** Returns a version tag of everything that a step depends on. */
  private summarize(table: PlacementTable): string {
    const progress = new Uint8Array(table.shards.length);
    const disks: unknown[] = [];
    const nodes = table.nodes.map((node) => {
      const announced = this.deps.map.announcementOf(node.storeId);
      disks.push(announced?.spareBytes);
      for (const { shard, reachedVersion, bytes, refusals, obstacle } of announced?.led ?? []) {
        disks.push(bytes, refusals?.length, obstacle);
        const { isMoving, version } = table.shards[shard] ?? {};
        progress[shard] = (progress[shard] ?? 0) | (isMoving && version === reachedVersion ? 3 : 1);
      }
      return this.observe(table, node) === node ? Number(announced?.isDiskFull ?? 2) : 3;
    });
    return `${table.version} ${nodes.join("")} ${disks.join()} ${Buffer.from(progress).toString("latin1")}`;
  }

  /** Returns the node with its announced zone, and marked as dead or alive. */
  private observe({ replicas }: PlacementTable, node: PlacementNode): PlacementNode {
    const { map, clock, repairMs } = this.deps;
    const zone = map.announcementOf(node.storeId)?.zone ?? node.zone;
    const since = this.unreachableSince.get(node.storeId);
    const isRepairable = since !== undefined && replicas !== "all" && repairMs > 0;
    const isDead = isRepairable && (node.isDead || clock.monotonicMs() - since >= repairMs);
    return zone === node.zone && isDead === node.isDead ? node : { ...node, zone, isDead };
  }

  private log(before: PlacementTable, { nodes, shards, version }: PlacementTable): void {
    const { logger } = this.deps;
    const names = (ids: readonly StoreId[]) =>
      nodes.flatMap(({ storeId, nodeId }) => (ids.includes(storeId) ? [nodeId] : [])).join();
    for (const { nodeId, storeId, isDead } of nodes) {
      if (!isDead || before.nodes.some((old) => old.storeId === storeId && old.isDead)) continue;
      logger.warn("a node is dead; its replicas are rebuilt where possible", { node: nodeId });
    }
    for (const [shard, { voters, isMoving, version: changedAt }] of shards.entries()) {
      if (isMoving && changedAt === version) {
        logger.info("moving a shard", { shard, voters: names(voters) });
      } else if (!isMoving && before.shards[shard]?.isMoving) {
        logger.info("moved a shard", { shard, voters: names(voters) });
      }
    }
  }
}
