/** A fake election service with one election, which `ann` holds. */
import type {
  ElectionService,
  ElectionView,
  NotificationView,
} from "../../../../src/features/elections/service.ts";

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
    notices: 1,
    failedNotices: 0,
    lastNotice: 7,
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
  resign: async (_, seats) => seats.length,
  depose: async () => undefined,
  notify: async () => true,
  settleNotices: async (_tenant, _election, _token, items) => items.length,
  retryNotices: async () => 1,
  list: async () => ({ elections: [viewOf("reports")], next: null }),
  notices: async () => [notice],
  read: async (_, election) => viewOf(election),
  watch: async (_, known) =>
    known.map(({ election }) => ({ ...viewOf(election), newNotices: [notice] })),
};
