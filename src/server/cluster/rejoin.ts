/**
 * Rejoining after disk loss. The remains of a damaged store are moved aside, and the node asks the
 * cluster to add it again as a learner under a new store id. Losing the data is safe, because the
 * other members no longer count the old store towards a quorum.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Logger, TimerHandle } from "../../common/base/effects.ts";
import { readClusterFile } from "../../engine/storage/cluster-file.ts";
import type { Files } from "../../engine/storage/files.ts";
import { StorageError } from "../../engine/storage/kv.ts";
import { heldShards } from "../../engine/storage/replica-file.ts";
import { damagedName } from "../../engine/storage/store-directory.ts";
import type { Config } from "../config/config.ts";
import {
  asidePath,
  forceLock,
  initialLogStart,
  readAnyIdentity,
  readOwnTable,
  type StoreAccess,
} from "../ops/recover/recover.ts";
import { damageText, ShardRecovery } from "../ops/recover/recover-shard.ts";
import type { RpcClient } from "../router/remote/rpc-client.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";
import type { ClusterDeps, ClusterMembership } from "./cluster.ts";
import { nodeIdOf } from "./hash-layout.ts";
import { encodeMemberAction } from "./member-service.ts";
import type { PlacementTable } from "./placement/table.ts";

/** The reason for `recordDamage` if the store is intact, but no longer a member. */
export const removedReason = "this node was removed from the cluster";

/**
 * Records the damage in a marker file, so that the next start sees it whichever files it checks.
 */
export function recordDamage(files: Files, root: string, reason: string): void {
  try {
    files.writeSync(`${root}/${damagedName}`, Buffer.from(`${reason}\n`));
    files.syncDirectorySync(root);
  } catch (error) {
    // The disk may be failing, and the reason is already in the log.
    if (!(error instanceof StorageError)) throw error;
  }
}

/**
 * Moves a store aside if it is damaged, or, with `raft.autoJoin`, was removed from its cluster.
 * Call it before the directory is opened.
 * @throws StorageError locked, io, unsupported_format
 */
export async function moveDamagedStoreAside(
  access: StoreAccess,
  config: Config,
  logger: Logger,
): Promise<void> {
  const { files } = access;
  const root = config.storage.path;
  const names = files.existsSync(root) ? files.listSync(root) : [];
  // A standalone node has no peer to get a snapshot from, and a new directory has no data.
  const isNew = names.every((name) => !/^(shard|replica)-\d+$/.test(name));
  const table = isNew ? null : readOwnTable(files, root);
  if (isNew || (!table && config.raft.peers.length < 2)) return;
  const nodeId = nodeIdOf(config);
  const isRemoved = table?.nodes.every((node) => node.nodeId !== nodeId) && config.raft.autoJoin;
  // A shard without its only voter has no leader to copy from.
  if (table && mayVoteAlone(table, nodeId)) return;
  const lock = await forceLock(access, root);
  try {
    const reason = isRemoved ? removedReason : await findDamage(access, config);
    if (reason === "") return;
    const aside = asidePath(files, root);
    if (reason === removedReason) logger.warn(`${reason}: joining as a new node`, { aside });
    else {
      const text = "the store is damaged: moving it aside and fetching a snapshot from the cluster";
      logger.error(text, { reason, aside });
    }
    files.makeDirectorySync(aside);
    // Move the cluster file first: without it the other files are not used.
    const own = files
      .listSync(root)
      .filter((name) => !/^(lock|cluster|(aside|diverged)-\d+)$/.test(name));
    for (const name of ["cluster", ...own]) {
      if (files.existsSync(`${root}/${name}`))
        files.renameSync(`${root}/${name}`, `${aside}/${name}`);
    }
    files.syncDirectorySync(aside);
    files.syncDirectorySync(root);
  } finally {
    await lock.close();
  }
}

/** Returns whether a node may be a shard's only voter, which a standby or a move does not replace. */
function mayVoteAlone({ nodes, shards }: PlacementTable, nodeId: string): boolean {
  const isOwn = (id: StoreId) => nodes.some((n) => n.storeId === id && n.nodeId === nodeId);
  return shards.some(
    ({ voters, leaving, joining = [] }) =>
      [...voters, ...leaving].some(isOwn) &&
      voters.every((id) => isOwn(id) || joining.includes(id)),
  );
}

/** Returns the recorded damage or the first one that the start-up checks find; "" if none. */
async function findDamage(access: StoreAccess, config: Config): Promise<string> {
  const { files } = access;
  const root = config.storage.path;
  if (files.existsSync(`${root}/${damagedName}`)) {
    return files.readSync(`${root}/${damagedName}`, 0, constants.sealedFileBytes).toString().trim();
  }
  try {
    const cluster = readClusterFile(files, root);
    const identity = readAnyIdentity(files, root);
    for (const number of heldShards(files, root, identity)) {
      const first = initialLogStart(identity, cluster, number);
      const shard = new ShardRecovery({ ...access, root, identity, first }, number);
      await shard.check("start");
      const [damage] = shard.damages;
      if (damage !== undefined) return damage;
    }
    return "";
  } catch (error) {
    return damageText(error);
  }
}

export interface RejoinDeps extends Pick<ClusterDeps, "timers" | "logger"> {
  readonly calls: RpcClient;
  readonly cluster: ClusterMembership;
  /** Whether an empty store asks to join. A hash-routed node with its own shard always does. */
  readonly rejoin: boolean;
}

/**
 * Sends rejoin requests to the peers round robin while the cluster has not admitted this store. A
 * recovery of shard 0 may undo an admission.
 */
export function startRejoin(deps: RejoinDeps): { stop(): void } {
  const { cluster, calls, timers, logger } = deps;
  let stopped = false;
  let wasAdmitted = false;
  let timer: TimerHandle | null = null;
  let attempts = 0;
  let lastLogged = "";

  function sendRequest(): void {
    const { isAdmitted, bootstrappedShard: shard, map } = cluster;
    // A hash-routed node is in its own version 0, but perhaps not in the table that it gets later.
    wasAdmitted ||= isAdmitted && map.version > 0;
    if (wasAdmitted && shard !== null) return;
    // A node that is removed while it runs stays out.
    if (isAdmitted || (wasAdmitted && cluster.isRemoved)) {
      retryLater();
      return;
    }
    const peers = cluster.joinedPeers();
    const next = peers[attempts++ % Math.max(1, peers.length)];
    if (!next || (shard === null && !deps.rejoin)) {
      retryLater();
      return;
    }
    const action = encodeMemberAction({ kind: shard === null ? "rejoin" : "takeOver" });
    calls.call(next.storeId, { shard: shard ?? 0, kind: rpcKinds.admin }, [action], {
      done: retryLater,
      failed: (error) => {
        const { nodeId: node } = next;
        const text = `${error.code}: ${error.message}`;
        if (text !== lastLogged) logger.warn("rejoin request failed", { node, answer: text });
        lastLogged = text;
        retryLater();
      },
    });
  }

  function retryLater(): void {
    if (!stopped) timer = timers.after(constants.rejoinMs, sendRequest);
  }

  retryLater();
  return {
    stop: () => {
      stopped = true;
      timer?.cancel();
    },
  };
}
