/** Routes for the cluster's status, membership, leadership and stores, and the caller's identity. */

import type { OutgoingHttpHeaders } from "node:http";
import type { Readable } from "node:stream";
import {
  addMemberBody,
  clusterNodesSchema,
  compactionSchema,
  identityRoles,
  identitySchema,
  membershipSchema,
  type raftGroupSchema,
  raftStatusSchema,
  transferLeaderBody,
  updateMemberBody,
} from "../../../../common/api/schemas/cluster.ts";
import { apiField, naming } from "../../../../common/api/schemas/common.ts";
import { toQueueError } from "../../../../common/api/wire-errors.ts";
import type { Recycler } from "../../../../common/base/chunk-pool.ts";
import type { LogFields } from "../../../../common/base/effects.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import { missingShardsHeader } from "../../../../common/base/missing-shards.ts";
import type { RaftGroupView } from "../../../router/admin/admin.ts";
import type { MembersAdmin, MembershipView } from "../../../router/admin/members.ts";
import { isDisconnected, sendError } from "../context.ts";
import { choiceOf, pathParameter } from "../fields.ts";
import { audited } from "../handler-tools.ts";
import { type HttpCall, type ResponseOf, routeFactory, routeTags } from "../route.ts";
import { tryAuthenticate } from "../routing.ts";
import { fieldError } from "../validation.ts";

const route = routeFactory({ name: "cluster", description: "Nodes, shards and their leaders" });

/** These routes affect all tenants, so they require the role operator, not admin. */
const operatorRoute = routeFactory(routeTags.admin, {
  id: naming("node", apiField.string("ID of the node")),
});

export const clusterRoutes = [
  operatorRoute({
    id: "addMember",
    endpoint: "POST /admin/members",
    summary: "Add a node as a learner, and promote it to a voter once it has caught up",
    role: "operator",
    body: addMemberBody,
    example: { id: "n4", raft: "10.0.0.4:7000" },
    requiresBody: false,
    response: [200, membershipSchema, "The new membership"],
    handle(call) {
      const { id: nodeId, raft, http = "", grpc = "" } = call.body;
      checkPort(raft);
      return changeCluster(call, "member add", { member: nodeId }, (members) =>
        members.add({ nodeId, raft, http, grpc }),
      );
    },
  }),
  operatorRoute({
    id: "updateMember",
    endpoint: "PUT /admin/members/:id",
    summary: "Change the address at which the other nodes reach a member that has moved",
    role: "operator",
    body: updateMemberBody,
    example: { raft: "10.0.1.2:7000" },
    response: [200, membershipSchema, "The membership, which is unchanged"],
    handle(call) {
      const member = pathParameter(call, "id");
      const { raft } = call.body;
      checkPort(raft);
      return changeCluster(call, "member update", { member, raft }, (members) =>
        members.update(member, raft),
      );
    },
  }),
  operatorRoute({
    id: "removeMember",
    endpoint: "DELETE /admin/members/:id",
    summary: "Remove a node from the cluster, even if it is the leader",
    role: "operator",
    query: { force: apiField.boolean("Removes it even if shards lose their intended margin") },
    response: [200, membershipSchema, "The new membership"],
    handle(call) {
      const member = pathParameter(call, "id");
      const { force = "false" } = call.query;
      if (force !== "true" && force !== "false") throw fieldError("force", "must be true or false");
      const target = { member, ...(force === "true" && { force }) };
      return changeCluster(call, "member remove", target, (members) =>
        members.remove(member, force === "true"),
      );
    },
  }),
  operatorRoute({
    id: "transferLeader",
    endpoint: "POST /admin/leader/transfer",
    summary: "Transfer the leadership of one shard, or of all that the target does not lead",
    role: "operator",
    body: transferLeaderBody,
    example: { to: "n2" },
    response: [200, membershipSchema, "The membership, which is unchanged"],
    handle(call) {
      const { shard = null, to = null } = call.body;
      const target = { shard: shard ?? "all", member: to ?? "any" };
      return changeCluster(call, "leader transfer", target, (members) =>
        members.transfer(shard, to),
      );
    },
  }),
  operatorRoute({
    id: "backup",
    endpoint: "GET /admin/backup",
    summary: "Download an online backup of all tenants, for `quorumq restore`",
    role: "operator",
    query: {
      scope: apiField.oneOf(
        ["cluster", "node"],
        "cluster: all shards (the default); node: only those that the responding node holds",
      ),
      allowIncomplete: apiField.boolean(
        `Omit unavailable shards instead of failing; the header \`${missingShardsHeader}\` names them`,
      ),
    },
    response: [200, "application/x-tar", "A tar archive; an error aborts the connection"],
    respond(call) {
      // The download lasts as long as the client needs, so it never counts as slow.
      call.request.waitMs = Number.MAX_SAFE_INTEGER;
      const { scope = "cluster" } = call.query;
      if (scope !== "cluster" && scope !== "node") {
        throw new QueueError("invalid_argument", "scope: must be cluster or node", {
          field: "scope",
        });
      }
      const isAllowed = choiceOf("allowIncomplete", call.query.allowIncomplete, ["true", "false"]);
      const missing = isAllowed === "true" ? new Set<number>() : undefined;
      audited(call, "backup", {}, () => call.deps.openBackup(scope, missing)).then(
        (archive) => {
          if (missing?.size) call.reply.header(missingShardsHeader, [...missing].join());
          if (isDisconnected(call.reply)) archive.destroy();
          else sendArchive(call, archive);
        },
        (thrown) => sendError(call.context, call, toQueueError(thrown)),
      );
    },
  }),
  operatorRoute({
    id: "startCompaction",
    endpoint: "POST /admin/compaction",
    summary: "Start to rewrite this node's stores without their deleted data",
    role: "operator",
    response: [202, compactionSchema, "The compaction continues in the background"],
    handle: (call) => audited(call, "compact", {}, () => call.deps.admin.compaction(true)),
  }),
  operatorRoute({
    id: "getCompaction",
    endpoint: "GET /admin/compaction",
    summary: "Get the size of this node's stores, and whether a requested compaction is running",
    role: "operator",
    response: [200, compactionSchema, "The state of the compaction"],
    handle: ({ deps }) => deps.admin.compaction(false),
  }),
  route({
    id: "getRaftStatus",
    endpoint: "GET /raft/status",
    summary: "Get this node's view of the Raft groups",
    role: "known",
    ignoresUnknownQuery: true,
    response: [200, raftStatusSchema, "One group per shard"],
    async handle({ deps }) {
      const { enabled, groups } = deps.admin.raftStatus();
      return { enabled, numGroups: groups.length, groups: groups.map(raftGroupResponse) };
    },
  }),
  route({
    id: "getIdentity",
    endpoint: "GET /identity",
    summary: "Get the token's tenant and permissions",
    role: "known",
    ignoresUnknownQuery: true,
    response: [200, identitySchema, "The token's tenant, roles and queues"],
    async handle(call) {
      const { tenant, subject } = call.identity;
      const roles = identityRoles.filter((role) => tryAuthenticate(call, role));
      // Authenticating as "any" yields the queues of all of the token's entries.
      const queues = (tryAuthenticate(call, "any") ? call.request.identity : call.identity)?.queues;
      return { tenant, subject, roles, ...(queues && { queues: [...queues] }) };
    },
  }),
  route({
    id: "getNodes",
    endpoint: "GET /cluster/nodes",
    summary: "List the nodes of the cluster",
    // Clients look up the leader before their first request.
    role: "none",
    response: [200, clusterNodesSchema, "The nodes, as this node sees them"],
    async handle({ deps }) {
      const { nodes, leader } = deps.admin.clusterNodes();
      return { nodes, leader, clusterId: deps.clusterId() };
    },
  }),
];

function checkPort(raft: string): void {
  if (Number(raft.slice(raft.lastIndexOf(":") + 1)) > 65_535) {
    throw fieldError("raft", "must be host:port, with a port up to 65535");
  }
}

async function changeCluster(
  call: HttpCall,
  action: string,
  target: LogFields,
  change: (members: MembersAdmin) => Promise<MembershipView>,
) {
  const { members } = call.deps;
  if (!members) {
    throw new QueueError("invalid_argument", "raft.enabled is not set, so the membership is fixed");
  }
  const describe = (now: MembershipView) => ({
    voters: now.voters.join(),
    learners: now.learners.join(),
  });
  const { voters, learners } = await audited(call, action, target, () => change(members), describe);
  return { voters, learners };
}

/** Streams the archive, recycling each chunk once it has been written. */
function sendArchive({ request, reply }: HttpCall, archive: Readable & Recycler): void {
  const { raw } = reply.header("content-type", "application/x-tar").hijack();
  raw.writeHead(200, reply.getHeaders() as OutgoingHttpHeaders);
  raw.once("close", () => archive.destroy());
  if (request.method === "HEAD") {
    raw.end();
    return;
  }
  // Aborting the connection tells the client that the archive is incomplete.
  archive.on("error", () => raw.destroy());
  archive.once("end", () => raw.end());
  archive.on("data", (chunk: Buffer) => {
    archive.pause();
    raw.write(chunk, (error) => {
      if (error) return;
      archive.recycle(chunk);
      archive.resume();
    });
  });
}

export function raftGroupResponse(group: RaftGroupView): ResponseOf<typeof raftGroupSchema> {
  return { ...group, hasLeader: group.leaderId !== "" };
}
