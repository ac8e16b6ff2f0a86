/** Request and response schemas of ownership groups. */
import Type, { Optional } from "typebox";
import {
  apiField,
  errorCodeField,
  exampleTime,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { batchOf, holdSeconds, safeRange, watchSeconds } from "../elections/schema.ts";

const { boolean, count, integer, list, string } = apiField;

export const groupField = naming("coordination", apiField.name("Name of the group"));
const group = groupField;
const resource = plain(apiField.name("Name of the resource"));
const member = plain(
  apiField.label(
    constants.candidateChars,
    "Name of the member; must never be reused, so include a random part",
  ),
);
const knownVersion = Optional(
  integer("The last version of the member's assignment seen; default 0", safeRange),
);

export const renewOwnersBody = strictObject({
  members: batchOf("The memberships to create or renew", {
    group,
    member,
    ttlSeconds: holdSeconds,
    weight: Optional(
      integer("Relative share of the resources; default 1", {
        minimum: 1,
        maximum: constants.ownerWeightMax,
      }),
    ),
    cap: Optional(
      integer("Maximum number of resources to own; 0 (default) means no maximum", {
        minimum: 0,
        maximum: constants.groupResources,
      }),
    ),
    standby: Optional(boolean("Own only resources for which the other members lack capacity")),
    version: knownVersion,
    resources: Optional(
      Type.Array(resource, {
        maxItems: constants.electionItems,
        description: "Resources to add to the group",
      }),
    ),
  }),
});

export const watchOwnersBody = strictObject({
  members: batchOf("The members to watch", { group, member, version: knownVersion }),
  waitSeconds: watchSeconds,
});

export const leaveGroupsBody = strictObject({
  members: batchOf("The memberships to end", { group, member }),
});

export const releaseResourcesBody = strictObject({
  group,
  member,
  resources: batchOf("The resources to release", {
    resource,
    token: apiField.fencingToken("The owner's fencing token"),
  }),
});

export const editResourcesBody = strictObject({
  resources: apiField.batch(resource, constants.electionItems, "The resources to change"),
});

const memberName = string("Name of the member");
const version = count("Version of the member's assignment");
const token = count("The owner's fencing token, which increases with every new owner; 0 if none");
const exampleMember = "app-1:17~9f0c2a51b3e4";
const exampleGroup = { group: "outbox", members: 2, resources: 30, unowned: 0 };
const exampleResource = { resource: "part-0", token: 45056 };

export const assignmentsSchema = namedObject(
  "Assignments",
  {
    members: list(
      namedObject("Assignment", {
        member: memberName,
        version: Optional(version),
        resources: Optional(
          list(
            namedObject("AssignedResource", {
              resource,
              token,
              isLeaving: boolean("True if it was reassigned: finish, then release it"),
            }),
            "The resources that the member owns; absent if its version is current",
          ),
        ),
        code: Optional(errorCodeField),
        error: Optional(string("Why this member was rejected")),
      }),
      "One result per member, in request order",
    ),
  },
  {
    members: [
      {
        member: exampleMember,
        version: 45056,
        resources: [{ ...exampleResource, isLeaving: false }],
      },
    ],
  },
);

export const changedMembersSchema = namedObject(
  "ChangedMembers",
  { members: list(Type.Object({ member: memberName, version }), "Empty if the wait timed out") },
  { members: [{ member: exampleMember, version: 49152 }] },
);

export const releasedSchema = namedObject(
  "Released",
  { released: count("Number of resources that the member owned and released") },
  { released: 1 },
);

export const leftGroupsSchema = namedObject(
  "Left",
  { left: count("Number of memberships that ended") },
  { left: 1 },
);

const groupSummarySchema = namedObject("GroupSummary", {
  group,
  members: count("Number of members"),
  resources: count("Number of resources"),
  unowned: count("Number of resources that are not paused and have no owner"),
});

export const groupPageSchema = namedObject(
  "Groups",
  {
    groups: list(groupSummarySchema, "Ordered by name"),
    cursor: nextCursorField,
    missingShards: missingShardsField,
  },
  { groups: [exampleGroup] },
);

export const groupSchema = namedObject(
  "Group",
  {
    ...groupSummarySchema.properties,
    memberList: Type.Array(
      Type.Object({
        member: memberName,
        owned: count("Number of resources that the member owns"),
        weight: count("Relative share: weight 2 gets twice as many resources as weight 1"),
        isStandby: boolean("True if it owns only resources for which the others lack capacity"),
      }),
    ),
    resourceList: Type.Array(
      Type.Object({
        resource,
        owner: Optional(string("The owning member; absent if there is none")),
        token,
        since: Optional(apiField.time("When the owner acquired the resource")),
        isPaused: boolean("True if the resource is not assigned to anyone for now"),
      }),
    ),
  },
  {
    ...exampleGroup,
    memberList: [{ member: exampleMember, owned: 15, weight: 1, isStandby: false }],
    resourceList: [
      { ...exampleResource, owner: exampleMember, since: exampleTime, isPaused: false },
    ],
  },
);

export const editedResourcesSchema = namedObject(
  "EditedResources",
  { changed: count("Number of resources that changed") },
  { changed: 1 },
);
