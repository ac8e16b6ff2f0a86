/** A fake MembersAdmin that records every call. */

import type { NodeAddress } from "../../../../../../src/engine/transport/transport.ts";
import type {
  MembersAdmin,
  MembershipView,
} from "../../../../../../src/server/router/admin/members.ts";

export class FakeMembers implements MembersAdmin {
  readonly calls: unknown[][] = [];
  response: () => Promise<MembershipView> = () =>
    Promise.resolve({ voters: ["n1"], learners: ["n4"] });

  membership(): MembershipView {
    return { voters: ["n1"], learners: [] };
  }

  add(node: NodeAddress): Promise<MembershipView> {
    this.calls.push(["add", node]);
    return this.response();
  }

  update(nodeId: string, raft: string): Promise<MembershipView> {
    this.calls.push(["update", nodeId, raft]);
    return this.response();
  }

  remove(nodeId: string, force = false): Promise<MembershipView> {
    this.calls.push(["remove", nodeId, force]);
    return this.response();
  }

  transfer(shard: number | null, to: string | null): Promise<MembershipView> {
    this.calls.push(["transfer", shard, to]);
    return this.response();
  }
}
