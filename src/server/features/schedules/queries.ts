import { field, listOf, recordOf } from "../../../common/base/codec.ts";
import { firstByName } from "../../../common/base/fair-scheduler.ts";
import { pageArgsCodec } from "../../../engine/shard/queries/core-queries.ts";
import { type PageArgs, pagePart, type Query } from "../../../engine/shard/queries/query.ts";
import { encodedDefinition, encodeRunProgress, type Schedule, schedulesOf } from "./state.ts";

/** The two stored rows of a schedule. */
export interface ScheduleRows {
  readonly definition: Buffer;
  readonly progress: Buffer;
}

export const scheduleRowBytes = ({ definition, progress }: ScheduleRows): number =>
  definition.length + progress.length;

/** Reads a page of schedules or, if `limit` is 0, the one schedule that `after` names. */
export const schedulesQuery: Query<PageArgs, readonly ScheduleRows[]> = {
  name: "schedules",
  args: pageArgsCodec,
  result: listOf(recordOf<ScheduleRows>({ definition: field.sized, progress: field.sized })),
  *run({ state }, page) {
    const schedules = schedulesOf(state);
    const found =
      page.limit === 0
        ? [schedules.find(page.tenant, page.after) ?? []].flat()
        : yield* firstByName(schedules.of(page.tenant), ({ definition }) => definition.name, page);
    return yield* pagePart(found, rowsOf, scheduleRowBytes);
  },
};

function rowsOf(schedule: Schedule): ScheduleRows {
  const definition = encodedDefinition(schedule.definition);
  return { definition, progress: encodeRunProgress(schedule) };
}

/** Returns why each of the named schedules is blocked, or "". Only the leader knows. */
export const blockedSchedulesQuery: Query<
  { readonly tenant: string; readonly names: readonly string[] },
  readonly string[]
> = {
  name: "blockedSchedules",
  run({ state }, { tenant, names }) {
    const schedules = schedulesOf(state);
    return names.map((name) => {
      const schedule = schedules.find(tenant, name);
      return (schedule && schedules.blocked.get(schedule)) ?? "";
    });
  },
};
