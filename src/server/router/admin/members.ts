/** The interface for changing the cluster's membership and leaders. */
import type { NodeAddress } from "../../../engine/transport/transport.ts";

/** The members, by node id. */
export interface MembershipView {
  readonly voters: readonly string[];
  readonly learners: readonly string[];
}

/**
 * Methods reject with QueueError: invalid_argument, not_found, no_leader, overloaded, timeout; or
 * unknown_outcome if some shards may have the change.
 */
export interface MembersAdmin {
  /** Returns this node's view of the membership. */
  membership(): MembershipView;
  /**
   * Adds a node as a learner of every shard. The node becomes a voter once it has caught up and
   * that makes the number of voters odd. Resolves when the node is a learner everywhere.
   */
  add(node: NodeAddress): Promise<MembershipView>;
  /**
   * Records the address at which a member now listens for other nodes. This node connects to it even
   * without a leader, so that one can be elected.
   */
  update(nodeId: string, raft: string): Promise<MembershipView>;
  /**
   * Removes a node from every shard, even if it leads.
   * @param force - whether shards may lose their intended margin
   */
  remove(nodeId: string, force?: boolean): Promise<MembershipView>;
  /**
   * Transfers leadership.
   * @param shard - null means all shards that the target does not lead
   * @param to - null means the most up-to-date voter
   */
  transfer(shard: number | null, to: string | null): Promise<MembershipView>;
}
