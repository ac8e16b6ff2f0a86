/** The calls of `client.groups` that read and manage ownership groups. */

import { checkList, checkOptions } from "../check-options.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { encodePath } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import type { GroupRecord, GroupSummary, ResourceAction } from "../http/types/ownership.ts";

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
  get(group: string, options?: CallOptions): Promise<GroupRecord>;
  /** Lists the tenant's groups by name, 1000 per page by default. */
  list(options?: PageOptions): Listing<GroupSummary>;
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
    resources: readonly { readonly resource: string; readonly token: number }[],
    options?: CallOptions,
  ): Promise<void>;
}

const releasedNames = new Set(["resource", "token"]);

export function createGroupAdmin(api: Api): GroupAdmin {
  const edit =
    (action: ResourceAction): ResourceEditCall =>
    async (group, resources, options) => {
      const path = encodePath`/v1/groups/${group}/${action}`;
      const request = { body: { resources } };
      return (await api.post("editedResources", path, callOf(options), request)).changed;
    };
  return {
    get: async (group, options) =>
      api.get("group", encodePath`/v1/groups/${group}`, callOf(options)),
    list: (options) =>
      api.list("groupPage", "groups", () => ["/v1/groups", inputOf(options, ["limit", "cursor"])]),
    addResources: edit("add"),
    removeResources: edit("remove"),
    pauseResources: edit("pause"),
    resumeResources: edit("resume"),
    async releaseResources(group, member, released, options) {
      checkList("resources", released);
      const resources = released.map((one) => {
        const { resource, token } = checkOptions(one, releasedNames, "resources");
        return { resource, token };
      });
      const body = { group, member, resources };
      await api.post("none", "/v1/owners/release", callOf(options), { body });
    },
  };
}
