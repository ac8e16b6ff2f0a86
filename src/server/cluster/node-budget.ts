/** Derives the number and the budget of a node's processes from its configuration. */
import { availableParallelism } from "node:os";
import {
  computeBudget,
  largeMachine,
  type MachineLimits,
  type NodeBudget,
} from "../../common/base/constants/budget.ts";
import type { Config } from "../config/config.ts";
import { localShardsOf } from "./hash-layout.ts";

/** Returns the number of processes of a node with this configuration. */
export function processCountOf(
  { processes, storage, raft, hashRouting }: Config,
  cores = availableParallelism(),
): number {
  const { numShards } = storage;
  if (processes === "one") return 1;
  if (processes === "auto")
    return raft.enabled || hashRouting.enabled || numShards > cores ? 1 : numShards;
  return Math.min(numShards, processes === "shards" ? Math.max(cores, 2) : processes);
}

/** @param heldShards - used if it exceeds the configured number, as on a hash-routed node with replicas */
export function budgetOf(
  config: Config,
  machine: MachineLimits = largeMachine,
  heldShards = 0,
): NodeBudget {
  const { raft, hashRouting } = config;
  const shards = Math.max(localShardsOf(config).length, heldShards);
  const processes = processCountOf(config);
  let peers = processes - 1;
  if (hashRouting.enabled) peers = hashRouting.nodes.length - 1;
  // A cluster of one can grow while it runs.
  else if (raft.enabled) peers += Math.max(raft.peers.length - 1, 1);
  return computeBudget(machine, { shards, processes, peers, poolBytes: config.limits.poolBytes });
}
