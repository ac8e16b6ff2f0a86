/** The event log of a single-shard queue has each task's operations, once and in order. */
import { type Call, Difference, type Feature } from "./model.ts";
import { isQueued, type Task } from "./task.ts";

interface Event {
  readonly operation: string;
  readonly taskId?: string;
}

/** The operations that mean the same in the model. It has its own steps for waiting tasks. */
const compared = [
  "create",
  "claim",
  "complete",
  "fail",
  "nack",
  "leaseExpiry",
  "cancel",
  "purge",
  "update",
];

/** Returns the operations by task. What happens to several tasks at once has no defined order. */
function byTask(events: readonly Event[]): string {
  const known = events.filter(({ operation }) => compared.includes(operation));
  const ids = [...new Set(known.map(({ taskId }) => taskId))].sort();
  const of = (id?: string) =>
    events
      .flatMap(({ taskId, operation }) => (taskId === id ? operation : []))
      // A child that is purged together with its parent may or may not be canceled first.
      .filter(
        (one, i, all) => compared.includes(one) && (one !== "cancel" || all[i + 1] !== "purge"),
      );
  return ids.map((id) => `${id}: ${of(id).join(" ")}`).join("; ");
}

export const eventLog: Feature = (model) => {
  /** A sequence has fewer events than any log keeps. */
  const logs = new Map<string, Event[]>();
  /** A superseded task is canceled by the move that ends its lease. The model needs a second one. */
  const canceledByMove = new Set<Task>();

  function append({ queue, id }: Task, operation: string): void {
    if (model.settings(queue).eventLogSize)
      logs.set(queue, [...(logs.get(queue) ?? []), { operation, taskId: id }]);
  }

  return {
    routes: {
      "GET /queues/:queue/events"({
        params: { queue },
        response,
      }: Call<object, { events?: Event[] }>) {
        if (!model.settings(queue).eventLogSize) return { code: "precondition_failed" };
        const [wanted, got] = [logs.get(queue), response.events].map((one) => byTask(one ?? []));
        if (wanted !== got) throw new Difference("event log", `expected ${wanted}, got ${got}`);
        return {};
      },
    },

    moved(task, from, cause) {
      if (cause === "cancel" && canceledByMove.delete(task)) return;
      if (cause === "cleanup" && canceledByMove.delete(task)) {
        // The beginning of the cleanup has taken the place of that move.
        const events = logs.get(task.queue) ?? [];
        const last = events.findLast(({ taskId }) => taskId === task.id);
        logs.set(
          task.queue,
          events.filter((event) => event !== last),
        );
      }
      const isSuperseded = task.isSuperseded && !task.ending;
      if (from === "leased" && isQueued(task) && isSuperseded) canceledByMove.add(task);
      append(task, cause);
    },
    updated: (task) => append(task, "update"),

    settingsChanged(queue) {
      if (!model.settings(queue).eventLogSize) logs.delete(queue);
    },
  };
};
