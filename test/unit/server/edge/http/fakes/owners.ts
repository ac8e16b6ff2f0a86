/** A fake ownership service with one group that has one member. */
import type { OwnershipService } from "../../../../../../src/server/features/ownership/service.ts";

const summary = { group: "outbox", members: 1, resources: 1, unowned: 0 };

export const fakeOwners: Pick<OwnershipService, keyof OwnershipService> = {
  renew: async (_, words) =>
    words.map(() => ({
      code: 0,
      version: 4096,
      resources: [{ resource: "part-0", token: 4096, isLeaving: false }],
    })),
  leave: async (_, members) => members.length,
  release: async (_, { items }) => items.length,
  edit: async (_tenant, _group, _action, resources) => resources.length,
  list: async () => ({ groups: [summary], next: null }),
  read: async () => ({
    ...summary,
    memberList: [{ member: "ann", owned: 1, weight: 1, isStandby: false, version: 4096 }],
    resourceList: [
      {
        resource: "part-0",
        owner: "ann",
        token: 4096,
        sinceMs: 1_772_000_000_000,
        isPaused: false,
      },
    ],
  }),
  watch: async (_, known) => known,
};
