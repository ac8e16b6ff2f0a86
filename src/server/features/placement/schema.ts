/** Schemas of the placement report, and of the changes that an operator can make or preview. */
import Type, { Optional } from "typebox";
import { nodeIdPattern } from "../../../common/api/schemas/cluster.ts";
import {
  apiField,
  namedObject,
  naming,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";

const { boolean, count, list, oneOf, string, time } = apiField;

const replicas = Type.Unsafe<1 | 3 | 5 | "all">({
  enum: [1, 3, 5, "all"],
  description: "Number of voters per shard; with all, every node holds every shard",
});
const paused = boolean("True if shards move only to add or remove a node");
const bytesPerSecond = Optional(
  apiField.integer(
    "Rate at which each node sends copies of shards, in place of its setting; 0 for no limit",
    { minimum: 0, maximum: 10 ** 12 },
  ),
);
const nodeField = (description: string) =>
  Optional(naming("node", Type.String({ pattern: nodeIdPattern, description })));
const change = {
  replicas: Optional(replicas),
  drain: nodeField("Node to empty"),
  remove: nodeField("Node to empty and then remove"),
};

export const updatePlacementBody = strictObject({
  ...change,
  undrain: nodeField("Node whose drain or unfinished removal is canceled"),
  paused: Optional(paused),
  bytesPerSecond,
  force: Optional(plain(boolean("Removes the node even if shards lose their intended margin"))),
});

export const planPlacementBody = strictObject({
  ...change,
  add: nodeField("Node to add"),
  zone: Optional(plain(Type.String({ pattern: nodeIdPattern, description: "Zone of `add`" }))),
});

const shard = count("Number of the shard");
const nodeIds = (description: string) => list(Type.String(), description);
const move = {
  shard,
  add: nodeIds("Nodes that get a replica or a vote"),
  remove: nodeIds("Nodes that lose their replica"),
};

const failures = (what: string) =>
  Type.Integer({
    minimum: -1,
    description: `How many more ${what} may fail; -1 if the shard is not known to be available`,
  });
const margin = namedObject("Margin", {
  voters: count("Number of voters that are running and have every acknowledged write"),
  nodes: failures("nodes"),
  zones: failures("zones"),
});

/** Covers a slow restart, and bounds the delay that an abandoned reservation causes. */
export const stopTtlSecondsDefault = 600;

export const reserveStopBody = strictObject({
  holder: Optional(
    plain(
      apiField.nonEmpty(
        128,
        "A name that no other operator uses, needed to renew or release the reservation",
      ),
    ),
  ),
  ttlSeconds: Optional(
    apiField.integer(
      `Time after which the reservation ends if the node has not restarted (default: ${stopTtlSecondsDefault} s)`,
      { minimum: 1, maximum: 86_400 },
    ),
  ),
});

export const stopCheckSchema = namedObject(
  "StopCheck",
  {
    mayStop: boolean(
      "True if every shard stays available without the node and the reserved ones, and nobody else has reserved it",
    ),
    reasons: list(Type.String(), "Why it must not stop now, each with the recommended action"),
  },
  { mayStop: true, reasons: [] },
);

export const placementSchema = namedObject("Placement", {
  version: count("Version of the placement table; 0 until the cluster has stored one"),
  replicas,
  paused,
  bytesPerSecond,
  isSettled: boolean("True if it is safe, and no move is running, planned or held back"),
  isSafe: boolean("True if every shard has the intended margin of nodes and of zones"),
  margin,
  intendedMargin: margin,
  nodes: list(
    namedObject("PlacedNode", {
      id: string("ID of the node"),
      zone: string("Its failure domain, or empty"),
      state: oneOf(["active", "draining", "removing"], "Only an active node gets replicas"),
      isConnected: boolean("True if the responding node is connected to it"),
      isDead: boolean("True if it has been unreachable for placement.repairSeconds"),
      isDiskFull: boolean("True if it has no space for another replica"),
      replicas: count("Number of shards of which it has, or is getting, a replica"),
      leaders: count("Number of shards that it leads"),
      awaitedBy: Optional(
        list(shard, "Present if it is removed, except from these shards without a majority"),
      ),
    }),
    "The members, ordered by ID",
  ),
  shards: list(
    Type.Object({
      shard,
      leader: string("ID of its leader; empty if there is none"),
      voters: nodeIds("Its voters, once a move in progress has finished"),
      learners: nodeIds("Nodes with a standby replica"),
      margin,
    }),
    "All shards",
  ),
  moves: list(
    namedObject("ShardMove", {
      ...move,
      startedAt: Optional(time("When the move began")),
      sentBytes: Optional(count("Bytes sent of the copy in progress")),
      totalBytes: Optional(count("Size of that copy")),
      blockedBy: Optional(string("What keeps the move from finishing")),
    }),
    "The moves in progress",
  ),
  plan: list(
    Type.Object({
      ...move,
      reason: oneOf(
        ["repair", "remove", "drain", "join", "replicas", "zone", "balance"],
        "Why the shard moves",
      ),
    }),
    "The moves that have yet to start, most urgent first",
  ),
  problems: list(
    Type.Object({
      kind: oneOf(
        [
          "starting",
          "removed",
          "paused",
          "no_quorum",
          "dead_node",
          "under_replicated",
          "no_space",
          "stuck_move",
          "zone_majority",
          "lower_margin",
          "stop_reserved",
        ],
        "Type of the problem",
      ),
      text: string("Description of the problem, with the recommended action"),
    }),
    "What keeps the cluster from the intended placement, and the reserved stops",
  ),
});
