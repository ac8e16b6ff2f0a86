/** Schemas for the cluster: membership, Raft status, health and the overview. */
import Type, { Optional } from "typebox";
import { constants } from "../../base/constants/index.ts";
import { healthWarningKinds } from "../../base/health-warning.ts";
import { apiField, missingShardsField, namedObject, naming, strictObject } from "./common.ts";
import { taskCountFields } from "./queues.ts";

const { boolean, count, list, number, oneOf, string, time } = apiField;

export const nodeIdPattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$";
const addressPattern = "^[A-Za-z0-9_.\\-\\[\\]:]{1,255}:[0-9]{1,5}$";
const urlPattern = "^https?://[^/]+/?$";

const nodeField = (options: Type.TStringOptions) => naming("node", Type.String(options));

export const addMemberBody = strictObject({
  id: nodeField({ pattern: nodeIdPattern, description: "ID of the new node" }),
  raft: nodeField({ pattern: addressPattern, description: "host:port for other nodes" }),
  http: Optional(nodeField({ maxLength: 300, pattern: urlPattern, description: "HTTP URL" })),
  grpc: Optional(nodeField({ pattern: addressPattern, description: "host:port for gRPC" })),
});

export const updateMemberBody = strictObject({
  raft: nodeField({ pattern: addressPattern, description: "New host:port for other nodes" }),
});

export const transferLeaderBody = strictObject({
  shard: Optional(apiField.clamped(0, constants.shards - 1, "Number of the shard; default: all")),
  to: Optional(nodeField({ pattern: nodeIdPattern, description: "Target node; default: any" })),
});

const voters = list(Type.String(), "IDs of the voting members");
const learners = list(Type.String(), "IDs of the non-voting members");
const leader = string("ID of the leader of shard 0; empty if there is none");
const shard = count("Number of the shard");
const leaderId = string("ID of the shard's leader; empty if there is none");
const leadsAnyShard = boolean("True if the node leads at least one shard");
const lastContactMs = number("Milliseconds since the last message from the node");

export const membershipSchema = namedObject(
  "Membership",
  { voters, learners },
  { voters: ["n1", "n2", "n3"], learners: [] },
);

export const compactionSchema = namedObject("Compaction", {
  isRunning: boolean("True until the requested compaction has finished in every store"),
  diskBytes: count("Current size of the stores on disk"),
});

export const raftGroupSchema = namedObject("RaftGroup", {
  shard,
  isLeader: boolean("True if this node leads the shard"),
  selfId: string("ID of this node"),
  selfAddr: string("host:port of this node's Raft listener, or empty"),
  leaderId,
  leaderAddr: string("host:port of the leader's Raft listener, or empty"),
  leaderHttp: string("The leader's HTTP URL, or empty"),
  hasLeader: boolean("True if this node knows a leader"),
  term: count("Raft term"),
  commitIndex: count("Raft commit index"),
  appliedIndex: count("Raft applied index"),
  lastIndex: count("Index of the last entry in this node's log"),
  voters,
  learners,
  featureLevel: count("Feature level at which the shard writes; 0 if this node does not know it"),
  heldBackBy: list(Type.String(), "Nodes that block a newer feature level, each with the reason"),
  followers: list(
    Type.Object({
      id: string("ID of the follower"),
      matchIndex: count("Index of the last entry known to be replicated to it"),
      lastContactMs,
    }),
    "Replication progress of the followers; only on the leader",
  ),
});

export const raftStatusSchema = namedObject("RaftStatus", {
  enabled: boolean("True if replication is enabled"),
  numGroups: count("Number of shards"),
  groups: list(raftGroupSchema, "One Raft group per shard"),
});

const clusterNodeSchema = namedObject("ClusterNode", {
  id: string("ID of the node"),
  isLeader: leadsAnyShard,
  address: string("host:port for other nodes, or empty"),
  http: string("URL for HTTP clients"),
  grpc: string("host:port for gRPC clients"),
  reachable: boolean("True if the responding node can reach this node"),
  lastContactMs,
  version: string("Software version"),
  featureLevel: count("Newest feature level that the node can read; 0 if unknown"),
  timeZones: string("Release of the node's time zone database, or empty"),
  shardsLed: list(shard, "The shards that the node leads"),
});

const nodes = list(clusterNodeSchema, "The members of the cluster");

export const clusterNodesSchema = namedObject("ClusterNodes", {
  nodes,
  leader,
  clusterId: string("ID of the cluster; empty until the node has joined one"),
});

export const identityRoles = [
  "producer",
  "worker",
  "admin",
  "publisher",
  "operator",
  "monitor",
] as const;

export const identitySchema = namedObject(
  "Identity",
  {
    tenant: string("The token's tenant"),
    subject: string("The token's name in the log"),
    roles: list(oneOf(identityRoles, "A role"), "The token's roles"),
    queues: Optional(
      list(apiField.name("Name of a queue"), "Queues that the token may use; absent if all"),
    ),
  },
  { tenant: "acme", subject: "mailer", roles: ["producer"] },
);

export const healthSchema = namedObject("Health", {
  status: oneOf(["ok", "unavailable"], "Whether the node serves requests"),
  nodeId: string("ID of this node"),
  isLeader: leadsAnyShard,
  uptimeSeconds: count("Seconds since the node started"),
  shards: list(
    Type.Object({
      shard,
      role: oneOf(["follower", "pre-candidate", "candidate", "leader"], "This node's Raft role"),
      term: count("Raft term"),
      leaderId,
      commit: count("Raft commit index"),
      applied: count("Raft applied index"),
      lag: count("Number of committed entries that this node has not applied yet"),
    }),
    "The state of each shard on this node",
  ),
  warnings: list(
    namedObject("HealthWarning", {
      kind: oneOf(healthWarningKinds, "Type of the warning"),
      about: string("The affected node, or tenant/queue"),
      text: string("Description of the problem, with the recommended action"),
    }),
    "Health warnings: problems that do not stop the node from serving",
  ),
});

export const probeStatusSchema = namedObject(
  "Status",
  { status: string("Result of the probe"), reason: Optional(string("Why the node is not ready")) },
  { status: "ok" },
);

const queue = string("Name of the queue");
const ageMs = count("Milliseconds that the queue's oldest ready task has waited");

export const overviewSchema = namedObject("Overview", {
  node: string("ID of the responding node"),
  ok: boolean("True if there are no problems"),
  problems: list(Type.String(), "Current problems, each with the recommended action"),
  missingShards: missingShardsField,
  queues: count("Number of the tenant's queues"),
  paused: count("Number of paused queues"),
  ...taskCountFields,
  oldest: Type.Union([Type.Object({ queue, ageMs }), Type.Null()], {
    description: "The queue with the oldest ready task; null if no task is ready",
  }),
  failing: list(
    Type.Object({
      queue,
      failedPerMinute: number("Failed attempts per minute, averaged over about ten minutes"),
    }),
    "Up to ten queues with the highest failure rates",
  ),
  unserved: list(
    Type.Object({ queue, ready: taskCountFields.ready, ageMs }),
    "Up to ten queues with ready tasks from which no worker has claimed for a minute",
  ),
  leader,
  nodes,
  groups: list(raftGroupSchema, "One Raft group per shard, as reported by its leader"),
  disks: list(
    Type.Object({
      node: string("ID of the node"),
      freeBytes: count("Free bytes on the filesystem that holds the node's data"),
      totalBytes: count("Size of that filesystem in bytes"),
    }),
    "Disk usage of the nodes that responded",
  ),
});

export const loadHistorySchema = namedObject("History", {
  columns: Type.Array(Type.String(), {
    description: "Names of the values in each sample",
    examples: [["atMs", "createdPerSecond", "settledPerSecond", "ready", "leased"]],
  }),
  samples: list(Type.Array(Type.Number()), "One sample per ten seconds for an hour, oldest first"),
});

export const taskWorkerSchema = namedObject("TaskWorker", {
  worker: Type.Union([
    namedObject("WorkerConnection", {
      address: string("Source IP address of the worker's connection, which may be a proxy's"),
      client: string("The worker's User-Agent; empty if it sends none"),
      node: string("ID of the node to which the worker is connected"),
    }),
    Type.Null(),
  ]),
});

export const workersSchema = namedObject("Workers", {
  workers: list(
    namedObject("Worker", {
      workerId: string("Name of the worker"),
      queues: Type.Optional(
        list(Type.String(), "Queues from which it claims; absent if it claims from all"),
      ),
      lastSeenAt: Type.Optional(time("When it last sent something; absent if it is not connected")),
      node: Type.Optional(string("ID of the node to which it is connected")),
      address: Type.Optional(string("Source IP address of its connection, which may be a proxy's")),
      client: Type.Optional(string("Its User-Agent; empty if it sends none")),
      tasks: count("Number of tasks that the worker holds; 0 if it is idle"),
      oldest: list(
        Type.Object({
          id: string("ID of the task"),
          queue,
          since: time("When the task was claimed"),
          leaseUntil: time("When the lease expires"),
          attempts: count("Number of attempts so far"),
        }),
        "Up to ten tasks that the worker has held longest",
      ),
    }),
    "Ordered by the age of each worker's oldest lease, oldest first; then the idle ones by name",
  ),
  missingShards: missingShardsField,
  isComplete: boolean("False if the list was truncated"),
});
