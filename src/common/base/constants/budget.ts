/**
 * The bounds that depend on the machine. They differ between replicas, so no command's `apply` may
 * read them: the leader checks them before it logs a command, or writes them into the command.
 *
 * Each bound is a fraction of the process's memory or descriptors, and at most its constant
 * (index.ts). The examples are for one shard in a container with 512 MiB and 1,024 descriptors.
 */
import { constants, GiB, KiB, MiB } from "./index.ts";

/** What the operating system and V8 allow a process. */
export interface MachineLimits {
  /** The limit on open files, or Infinity if there is none. */
  readonly descriptors: number;
  /** The limit of V8's old generation. */
  readonly heapBytes: number;
  /** The cgroup's limit or the physical memory, whichever is lower. All processes share it. */
  readonly memoryBytes: number;
}

/** How a node uses the machine. */
export interface NodeShape {
  /** The shards that the node stores. */
  readonly shards: number;
  /** The processes among which these shards are divided. */
  readonly processes: number;
  /** The other nodes or processes that each process connects to. */
  readonly peers: number;
  /** `limits.poolBytes`, which replaces the derived value unless it is 0. */
  readonly poolBytes?: number;
}

/** The bounds of one process, for all its shards together. */
export interface NodeBudget {
  /** The limits of this process. `memoryBytes` is its part of the node's memory. */
  readonly limits: MachineLimits;
  /** Heap for replicated objects that stay in memory, such as schedules (64 MiB). */
  readonly poolBytes: number;
  /** Sockets for webhooks and subscriptions, including idle ones (156). */
  readonly outboundSockets: number;
  /** Bodies of the webhook calls in progress (8 MiB). */
  readonly outboundBytes: number;
  /** Client connections to all HTTP, gRPC and metrics listeners (780). */
  readonly connections: number;
  /** Descriptors that neither clients nor webhooks may use (88). */
  readonly reservedDescriptors: number;
  /** With several processes, the accepted connections that may be on their way to each other one. */
  readonly handovers: number;
  /** Both semispaces of V8's young generation (32 MiB). */
  readonly youngBytes: number;
  readonly buffers: BufferBudget;
  /** The bounds of each shard in the process. */
  readonly shard: ShardBudget;
}

/** Memory that the requests of all clients share. The constants of the same names explain them. */
export type BufferBudget = Readonly<Record<keyof typeof bufferMinimums, number>>;

export interface ShardBudget {
  /** The shard's part of `NodeBudget.poolBytes`. */
  readonly poolBytes: number;
  readonly writeBufferBytes: number;
  readonly filterBytes: number;
  readonly overlayBytes: number;
  readonly windowBytes: number;
  readonly windowRows: number;
  readonly payloadCacheBytes: number;
  /** Applied log entries that are cached for followers. */
  readonly logCacheBytes: number;
  /** A restart reads the whole log into memory. */
  readonly logKeepBytes: number;
  /** What one tenant may queue in the proposer, even if the `tenants.*` settings allow more. */
  readonly proposerBytes: number;
  readonly proposerCommands: number;
}

/** The heap that the program itself occupies. */
const programHeapBytes = 32 * MiB;
/** The memory with which buffers reach their constants. */
const fullMemoryBytes = 4 * GiB;

/** The lowest value of each buffer's bound, with which a request of the maximum size still works. */
const bufferMinimums = {
  claimHttpBytes: 1 * MiB,
  claimGrpcBytes: 1 * MiB,
  httpBodiesBytes: 2 * constants.bodyBytes,
  httpHeldBodiesBytes: 2 * constants.bodyBytes,
  grpcCreateBlocks: 2 * constants.grpcPartBlocks,
  grpcPartialBytesNode: 4 * constants.grpcMessageBytes,
  grpcInboundBytesNode: 4 * MiB,
  grpcOutboundBytesNode: 4 * MiB,
  grpcStreams: 2 * constants.grpcStreamsPerConnection,
  waitingClaims: 4_096,
  waitingQueueRefs: 32_768,
  waitingQueues: 8_192,
  waitingReads: 1_024,
  watchedElections: 8_192,
  liveListeners: 256,
};

/** Standard streams, the event loop, listeners, DNS, issuers, telemetry and configuration files. */
const processDescriptors = 64;
/** A store's logs and small files, a compaction, the scrubber, a backup and snapshots. */
const shardDescriptors = 24;
/** LevelDB maps this many tables per process, and needs a descriptor for each further one. */
const mappedTables = 1_000;
/** Three channels to a peer, and their replacements during a reconnect. */
const peerDescriptors = 6;
/** Members can be added while a node runs, so it reserves descriptors for at least this many. */
const peersMin = 8;
const handoversMax = 256;
const outboundSocketsMax = 1_024;
/** The memory of a process per client connection, which itself uses about 20 KiB. */
const memoryPerConnection = 128 * KiB;

/** Divides a machine among the parts of one process of a node. */
export function computeBudget(machine: MachineLimits, shape: NodeShape): NodeBudget {
  const limits = { ...machine, memoryBytes: Math.floor(machine.memoryBytes / shape.processes) };
  const shards = Math.ceil(shape.shards / shape.processes);
  // Node.js gives the heap half of a container. A smaller heap stands for a smaller container.
  const memory = Math.min(limits.memoryBytes, 2 * limits.heapBytes);
  const freeHeap = Math.max(memory / 2 - programHeapBytes, 14 * MiB);
  const poolBytes = shape.poolBytes || Math.floor((freeHeap * 2) / 7);
  const handovers = clamp(limits.descriptors / 16 / shape.processes, 1, handoversMax);
  const reservedDescriptors =
    reserveDescriptors(limits.descriptors, shards, shape.peers) + handovers * (shape.processes - 1);
  const sockets = Math.max(limits.descriptors - reservedDescriptors, 0);
  const outboundSockets = Math.floor(Math.min(sockets / 6, memory / (2 * MiB), outboundSocketsMax));
  const perShard = (max: number, divisor: number, min: number) =>
    clamp(memory / divisor / shards, min, max);
  return {
    limits,
    poolBytes,
    outboundSockets,
    outboundBytes: clamp(memory / 64, constants.payloadBytesMax, constants.webhookBytes),
    connections: Math.floor(
      Math.min(sockets - outboundSockets, memory / memoryPerConnection, constants.connections),
    ),
    reservedDescriptors,
    handovers,
    youngBytes: Math.floor(memory / 16),
    buffers: scaleBuffers(memory / fullMemoryBytes),
    shard: {
      poolBytes: Math.floor(poolBytes / shards),
      writeBufferBytes: perShard(
        constants.writeBufferBytes / shape.shards,
        32,
        constants.writeBufferBytesMin,
      ),
      filterBytes: perShard(constants.filterBytes / shape.shards, 64, 128 * KiB),
      overlayBytes: perShard(constants.overlayBytes, 128, constants.checkpointBytes),
      windowBytes: perShard(constants.windowBytes, 32, 1 * MiB),
      windowRows: perShard(constants.windowRows, 10 * KiB, 4_096),
      payloadCacheBytes: perShard(constants.payloadCacheBytes, 64, 512 * KiB),
      logCacheBytes: perShard(constants.logCacheBytes, 128, 512 * KiB),
      logKeepBytes: perShard(constants.logKeepBytes, 16, constants.entryBytes),
      proposerBytes: perShard(Number.MAX_SAFE_INTEGER, 64, constants.entryBytes),
      proposerCommands: perShard(Number.MAX_SAFE_INTEGER, 32 * KiB, constants.entryCommands),
    },
  };
}

function reserveDescriptors(limit: number, shards: number, peers: number): number {
  // Beyond a fifth of the limit, LevelDB opens a table for each read.
  const tables = clamp(shards * constants.openTables - mappedTables, 0, limit / 5);
  const transport =
    constants.unauthenticatedConnections + Math.max(peers, peersMin) * peerDescriptors;
  return processDescriptors + shards * shardDescriptors + tables + (peers > 0 ? transport : 0);
}

function scaleBuffers(scale: number): BufferBudget {
  const buffers = { ...bufferMinimums };
  for (const name of Object.keys(buffers) as (keyof BufferBudget)[]) {
    buffers[name] = clamp(constants[name] * scale, bufferMinimums[name], constants[name]);
  }
  return buffers;
}

/** Returns an integer. `min` takes precedence over `max`. */
function clamp(value: number, min: number, max: number): number {
  return Math.floor(Math.max(Math.min(value, max), min));
}

/** A machine on which every bound has its constant. Tests, the simulator and offline tools use it. */
export const largeMachine: MachineLimits = {
  descriptors: 65_536,
  heapBytes: 4 * GiB,
  memoryBytes: 16 * GiB,
};

export const defaultBudget = computeBudget(largeMachine, { shards: 1, processes: 1, peers: 0 });
