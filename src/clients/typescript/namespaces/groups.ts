/** The calls of `client.groups` that read and manage ownership groups. */

import type * as types from "../../../common/api/generated/types.ts";
import { checkList } from "../check-options.ts";
import type { Api } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";

/** An admin action on the resources of a group. */
export type ResourceAction = "add" | "remove" | "pause" | "resume";

/**
 * Changes 1..1000 resources of a group. A current owner finishes its work first. Requires the role
 * `admin`.
 * @returns the number of resources that changed
 */
export type ResourceEditCall = (
  group: string,
  resources: readonly string[],
  options?: CallOptions,
) => Promise<number>;

/** The calls for ownership groups that do not join them. */
export interface GroupAdmin {
  /** Returns one group. @throws QuorumQError not_found if the group is not in use */
  get(group: string, options?: CallOptions): Promise<types.GroupRecord>;
  /** Lists the tenant's groups by name, 1000 per page by default. */
  list(options?: types.ListGroupsRequest & CallOptions): Listing<types.GroupSummaryRecord>;
  readonly addResources: ResourceEditCall;
  readonly removeResources: ResourceEditCall;
  readonly pauseResources: ResourceEditCall;
  readonly resumeResources: ResourceEditCall;
  /**
   * Reports that work on these resources has stopped. For members that do not use `createOwner`.
   */
  releaseResources(
    group: string,
    member: string,
    resources: types.ReleaseResourcesRequest["resources"],
    options?: CallOptions,
  ): Promise<void>;
}

export function createGroupAdmin(api: Api): GroupAdmin {
  const edit =
    (action: ResourceAction): ResourceEditCall =>
    async (group, resources, options) =>
      (await api.submit(`${action}Resources`, [group], { resources }, options)).changed;
  return {
    get: (group, options) => api.call("getGroup", [group], options),
    list: (options) => api.list("listGroups", "groups", [], options),
    addResources: edit("add"),
    removeResources: edit("remove"),
    pauseResources: edit("pause"),
    resumeResources: edit("resume"),
    async releaseResources(group, member, resources, options) {
      checkList("resources", resources);
      await api.submit("releaseResources", [], { group, member, resources }, options);
    },
  };
}
