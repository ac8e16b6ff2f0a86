/** HTTP routes of ownership groups, which divide resources among their members. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { inRequestOrder } from "../../edge/http/authorize.ts";
import { pathParameter, ttlMsOf } from "../../edge/http/fields.ts";
import { audited, inSlices, longPoll, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import { adminWrite, type HttpCall, routeFactory, routeTags } from "../../edge/http/route.ts";
import {
  assignmentsSchema,
  changedMembersSchema,
  editedResourcesSchema,
  editResourcesBody,
  groupField,
  groupPageSchema,
  groupSchema,
  leaveGroupsBody,
  leftGroupsSchema,
  releasedSchema,
  releaseResourcesBody,
  renewOwnersBody,
  watchOwnersBody,
} from "./schema.ts";
import type { Holding, OwnershipService, ResourceEdit } from "./service.ts";

/** Maximum size of a body with a full batch of resource or member names. */
const bodyBytes = constants.electionItems * 512 + constants.httpEnvelopeBytes;

const route = routeFactory<OwnershipService>(routeTags.coordination, { group: groupField });

const asMember = { role: "worker", scope: "codeq:claim", queues: "named", bodyBytes } as const;
const exampleMember = { group: "outbox", member: "app-1:17~9f0c2a51b3e4" };

export const ownershipRoutes = [
  route({
    id: "renewOwners",
    endpoint: "POST /owners/renew",
    summary: "Join groups or renew memberships, and get the assigned resources",
    ...asMember,
    skipsDenied: true,
    body: renewOwnersBody,
    example: { members: [{ ...exampleMember, resources: ["part-0", "part-1"] }] },
    response: [200, assignmentsSchema, "One result per member"],
    async handle(call) {
      const renewals = call.body.members.map(({ group, member, ttlSeconds, ...options }) => {
        const { weight = 1, cap = 0, standby = false, version = 0, resources = [] } = options;
        const leaseMs = ttlMsOf(ttlSeconds);
        return { group, member, leaseMs, weight, cap, isStandby: standby, version, resources };
      });
      const outcomes = await call.service.renew(call.tenant, renewals);
      const pending = outcomes.map((outcome, i) => ({
        member: renewals[i]?.member ?? "",
        outcome,
      }));
      const all = inRequestOrder(call, pending, ({ member = "" }, outcome) => ({
        member,
        outcome,
      }));
      const members = mapInSlices(all, ({ member, outcome }) =>
        assignmentResponse(member, outcome),
      );
      return { members: await inSlices(call, members) };
    },
  }),
  route({
    id: "watchOwners",
    endpoint: "POST /owners/watch",
    summary: "Wait until the assignments of members change",
    ...asMember,
    skipsDenied: true,
    body: watchOwnersBody,
    example: { waitSeconds: 20, members: [{ ...exampleMember, version: 45056 }] },
    response: [200, changedMembersSchema, "The members whose assignment changed"],
    async handle(call) {
      const { service, tenant, body } = call;
      const known = body.members.map(({ version = 0, ...member }) => ({ ...member, version }));
      const waitMs = (body.waitSeconds ?? 0) * 1000;
      const changed = await longPoll(call, waitMs, (wait) => service.watch(tenant, known, wait));
      return { members: changed.map(({ member, version }) => ({ member, version })) };
    },
  }),
  route({
    id: "releaseResources",
    endpoint: "POST /owners/release",
    summary: "Release resources that were reassigned to other members",
    ...asMember,
    body: releaseResourcesBody,
    example: { ...exampleMember, resources: [{ resource: "part-0", token: 45056 }] },
    response: [200, releasedSchema, "The number of released resources"],
    async handle(call) {
      const { group, member, resources: items } = call.body;
      return { released: await call.service.release(call.tenant, { group, member, items }) };
    },
  }),
  route({
    id: "leaveGroups",
    endpoint: "POST /owners/leave",
    summary: "Leave groups; the resources are reassigned immediately",
    ...asMember,
    skipsDenied: true,
    body: leaveGroupsBody,
    example: { members: [exampleMember] },
    response: [200, leftGroupsSchema, "The number of memberships that ended"],
    async handle(call) {
      return { left: await call.service.leave(call.tenant, call.body.members) };
    },
  }),
  route({
    id: "listGroups",
    endpoint: "GET /groups",
    summary: "List ownership groups, ordered by name",
    role: "any",
    queues: "allowed",
    query: pageQuery(constants.listPage),
    response: [200, groupPageSchema, "A page of groups"],
    async handle(call) {
      const { service, tenant, identity } = call;
      const [page, cursor] = await paginate(call, "groups", (range) => service.list(tenant, range));
      return { groups: page.groups.filter(({ group }) => identity.mayUse(group)), ...cursor };
    },
  }),
  route({
    id: "getGroup",
    endpoint: "GET /groups/:group",
    summary: "Get a group's members and the owner of each resource",
    role: "any",
    ignoresUnknownQuery: true,
    response: [200, groupSchema, "The group"],
    async handle(call) {
      const view = await call.service.read(call.tenant, requestedGroup(call));
      const { memberList, resourceList, ...summary } = view;
      const resources = mapInSlices(
        resourceList,
        ({ resource, owner, token, sinceMs, isPaused }) => ({
          resource,
          ...(owner !== "" && { owner, since: formatTime(sinceMs) }),
          token: owner === "" ? 0 : token,
          isPaused,
        }),
      );
      return {
        ...summary,
        memberList: memberList.map(({ version: _, ...member }) => member),
        resourceList: await inSlices(call, resources),
      };
    },
  }),
  editRoute("add", "Add resources to a group"),
  editRoute("remove", "Remove resources once their owners have released them"),
  editRoute("pause", "Pause resources, so that no member owns them"),
  editRoute("resume", "Resume paused resources, so that they are assigned again"),
];

function editRoute(action: ResourceEdit, summary: string) {
  return route({
    id: `${action}Resources`,
    endpoint: `POST /groups/:group/${action}`,
    summary,
    ...adminWrite,
    body: editResourcesBody,
    example: { resources: ["part-0"] },
    bodyBytes,
    response: [200, editedResourcesSchema, "The number of resources that changed"],
    handle(call) {
      const { service, tenant, body } = call;
      const group = requestedGroup(call);
      const edit = async () => ({
        changed: await service.edit(tenant, group, action, body.resources),
      });
      return audited(call, `${action} resources`, { group }, edit, (result) => result);
    },
  });
}

function requestedGroup(call: HttpCall): string {
  return pathParameter(call, "group");
}

function assignmentResponse(member: string, result: Holding | QueueError) {
  if (result instanceof QueueError) return { member, code: result.code, error: result.message };
  const { version, resources } = result;
  return { member, version, ...(resources && { resources }) };
}
