/** queues.md: no task of a paused queue starts. */
import { type Call, type Feature, mustWait } from "./model.ts";
import { toMs } from "./task.ts";

export const pauses: Feature = (model) => {
  /** By queue: when its pause ends. */
  const ends = new Map<string, number>();

  return {
    routes: {
      "POST /queues/:queue/pause"({ params, body }: Call<{ seconds?: number }>) {
        const end = model.now + toMs(body.seconds ?? Number.POSITIVE_INFINITY);
        ends.set(params.queue, Math.max(end, ends.get(params.queue) ?? 0));
        return { paused: true };
      },
      "POST /queues/:queue/resume"({ params }: Call) {
        ends.delete(params.queue);
        return { paused: false };
      },
    },

    holds({ queue }) {
      return model.isDue(ends.get(queue) ?? 0) ? undefined : mustWait("its queue is paused");
    },
  };
};
