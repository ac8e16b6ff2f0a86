/** A fake election service with one election, which `ann` holds. */
import type {
  ElectionService,
  ElectionView,
  NotificationView,
} from "../../../../../../src/server/features/elections/service.ts";

const notice: NotificationView = { number: 7, channel: "refresh", payload: '{"id":3}', error: "" };

function viewOf(election: string): ElectionView {
  return {
    election,
    holder: "ann",
    token: 4096,
    value: "ann:1",
    sinceMs: Date.UTC(2026, 2, 5),
    isDeposed: false,
    version: 4096,
    candidates: [{ candidate: "bob", value: "" }],
    notifications: 1,
    failedNotifications: 0,
    lastNotification: 7,
  };
}

export const fakeElections: Pick<ElectionService, keyof ElectionService> = {
  campaign: async (_, bids) =>
    bids.map(({ value }) => ({
      code: 0,
      holder: "ann",
      token: 4096,
      value: value ?? "",
      version: 4096,
      isDeposed: false,
      askAgainMs: 0,
    })),
  resign: async (_, candidates) => candidates.length,
  depose: async () => undefined,
  notify: async () => true,
  settleNotifications: async (_tenant, _election, _token, items) => items.length,
  retryNotifications: async () => 1,
  list: async () => ({ elections: [viewOf("reports")], next: null }),
  notifications: async () => [notice],
  read: async (_, election) => viewOf(election),
  watch: async (_, known) =>
    known.map(({ election }) => ({ ...viewOf(election), newNotifications: [notice] })),
};
