/** queues.md: settings, counts, allowed priorities and draining. */
import type { Call, Feature } from "./model.ts";
import type { QueueSettings, State } from "./task.ts";

export const queues: Feature = (model) => {
  const closed = new Set<string>();

  /** Returns whether dead letters that go to `target` would come back to `queue`. */
  function leadsTo(target: string | undefined, queue: string): boolean {
    if (target === undefined) return false;
    return target === queue || leadsTo(model.settings(target).deadLetterQueue, queue);
  }

  function count(queue: string, state: State): number {
    return model.tasks.filter((task) => task.queue === queue && task.state === state).length;
  }

  return {
    routes: {
      "PUT /queues/:queue"({ params: { queue }, body }: Call<QueueSettings>) {
        if (leadsTo(body.deadLetterQueue, queue)) return { code: "invalid_argument" };
        if (model.rules.some((rules) => rules.forbidsSettings?.(queue, body)))
          return { code: "invalid_argument" };
        const before = model.settings(queue);
        model.queues.set(queue, body);
        for (const rules of model.rules) rules.settingsChanged?.(queue, before);
        return { ...body };
      },
      "GET /queues/:queue": ({ params }: Call) => ({ ...model.settings(params.queue) }),
      "GET /queues/:queue/stats": ({ params: { queue } }: Call) => ({
        ready: count(queue, "ready"),
        delayed: count(queue, "delayed"),
        waiting: count(queue, "waiting"),
        leased: count(queue, "leased"),
        failed: count(queue, "failed"),
        closed: closed.has(queue),
      }),
      "POST /queues/:queue/close"({ params }: Call) {
        closed.add(params.queue);
        return { closed: true };
      },
      "POST /queues/:queue/open"({ params }: Call) {
        closed.delete(params.queue);
        return { closed: false };
      },
    },

    rejects({ queue, priority = 0 }, isChild) {
      if (closed.has(queue) && !isChild) return "queue_closed";
      const isAllowed = model.settings(queue).priorities?.includes(priority) ?? true;
      return isAllowed ? undefined : "invalid_argument";
    },
  };
};
