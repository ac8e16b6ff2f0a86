/** Stands in for the service of batches: every request finds an empty, open batch. */
import { taskStates } from "../../../../../../src/common/base/task/state.ts";

const view = {
  id: "b",
  state: "open",
  pending: null,
  total: 0,
  counts: Object.fromEntries([...taskStates, "purged"].map((state) => [state, 0])),
  createdMs: 1,
  closedMs: 0,
  finishedMs: 0,
  onSuccessTaskId: "",
  onFinishTaskId: "",
};

export const fakeBatches = {
  create: async () => ({ view, isNew: true }),
  get: async () => view,
  wait: async () => view,
  change: async () => view,
  list: async () => ({ batches: [view], next: null }),
  results: async () => ({ results: [], next: null }),
};
