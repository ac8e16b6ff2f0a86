/** schedules.md: editing, pausing and deleting schedules, run-now and backfill. */
import { timeOf, timeText } from "../protocol.ts";
import type { Call, Expected, Feature, Model } from "./model.ts";
import {
  type Definition,
  type ManualRun,
  type Overlap,
  Schedule,
  timesOf,
} from "./schedule-runs.ts";

interface RunOptions {
  readonly overlap?: Overlap;
}

const isSameRun = (a: ManualRun, b: ManualRun) => a.at === b.at && a.isBackfill === b.isBackfill;

/** Applies an overlap policy to runs that a client requests. Returns an error, or their outcomes. */
function requestRuns(
  model: Model,
  schedule: Schedule,
  runs: ManualRun[],
  overlap: Overlap,
): string | Expected[] {
  const isWaiting = (run: ManualRun) => schedule.waiting.some((other) => isSameRun(other, run));
  // Of simultaneous runs, `skip` admits only the first, and `cancel` would leave only the last.
  const admitted = { allow: runs, wait: runs, skip: runs.slice(0, 1), cancel: runs.slice(-1) };
  const fresh = admitted[overlap].filter((run) => !schedule.existing(run) && !isWaiting(run));
  const code = fresh[0]?.isBackfill ? model.rejection(schedule.definition) : undefined;
  if (code) return code;
  const before = model.tasks;
  if (fresh.length > 0 && overlap === "wait") {
    schedule.waiting = [...schedule.waiting, ...fresh].sort((a, b) => a.at - b.at);
    schedule.startManualRun(true);
  } else if (fresh.length > 0 && schedule.admit(overlap)) {
    if (overlap === "cancel" && schedule.unfinished().length > 0) {
      // It waits for the canceled handlers, and a run-now replaces one that is waiting.
      const kept = schedule.waiting.filter((run) => run.isBackfill || fresh[0]?.isBackfill);
      schedule.waiting = [...kept, ...fresh].sort((a, b) => a.at - b.at);
    } else for (const run of fresh) schedule.create(run);
  }
  const created = model.tasks.filter(
    (task) => !before.includes(task) && task.origin === "schedule",
  );
  return runs.map((run) => {
    const task =
      schedule.existing(run) ?? created.find(({ scheduledAt }) => scheduledAt === run.at);
    const outcome = task ? "created" : isWaiting(run) ? "waiting" : "skipped";
    return { outcome, taskId: task?.id, scheduledAt: timeText(run.at) };
  });
}

export const schedules: Feature = (model) => {
  const all = new Map<string, Schedule>();

  /** Returns a route that acts on an existing schedule. */
  function on<Body>(act: (schedule: Schedule, call: Call<Body>) => Expected) {
    return (call: Call<Body>) => {
      const schedule = all.get(call.params.name);
      return schedule ? act(schedule, call) : { code: "not_found" };
    };
  }

  const policyOf = ({ definition }: Schedule, { overlap }: RunOptions) =>
    overlap ?? definition.overlap ?? "allow";

  return {
    routes: {
      /** An edit keeps the count, and the runs that are due unless they are after the new end. */
      "PUT /schedules/:name"({ params: { name }, body }: Call<Definition>) {
        const isAllowed = model.settings(body.queue).priorities?.includes(body.priority ?? 0);
        if (isAllowed === false || model.needsHomeShard(body)) return { code: "invalid_argument" };
        const schedule = all.get(name) ?? new Schedule(model, body);
        all.set(name, schedule);
        schedule.update();
        schedule.definition = body;
        schedule.due = schedule.due.filter((time) => !body.endAt || time <= timeOf(body.endAt));
        return {};
      },
      "GET /schedules/:name": on(({ count, waiting }) => ({
        runCount: count,
        waitingRuns: waiting.length,
      })),
      "DELETE /schedules/:name": on((_, { params }) => ({ deleted: all.delete(params.name) })),
      "POST /schedules/:name/pause": on((schedule) => {
        schedule.isPaused = true;
        schedule.onTimeUntil = model.now;
        return { state: "paused" };
      }),
      "POST /schedules/:name/resume": on((schedule) => {
        schedule.update();
        schedule.isPaused = false;
        return {};
      }),
      "POST /schedules/:name/run": on<RunOptions>((schedule, { body }) => {
        const overlap = policyOf(schedule, body);
        const earlier = overlap === "wait" && schedule.waiting.find((run) => !run.isBackfill);
        const outcomes = requestRuns(
          model,
          schedule,
          [earlier || { at: model.now, isBackfill: false }],
          overlap,
        );
        return outcomes[0] as Expected;
      }),
      "POST /schedules/:name/backfill": on<RunOptions & { from: string; to: string }>(
        (schedule, { body }) => {
          const times = timesOf(schedule.definition, timeOf(body.from) - 1, timeOf(body.to));
          const asked = times.map((at) => ({ at, isBackfill: true }));
          const runs = requestRuns(model, schedule, asked, policyOf(schedule, body));
          return typeof runs === "string" ? { code: runs } : { runs };
        },
      ),
    },

    futureTasks: () => [...all.values()].map(({ definition }) => definition),

    restarted() {
      for (const schedule of all.values()) schedule.restarted();
    },

    update() {
      for (const schedule of all.values()) schedule.update();
    },
  };
};
