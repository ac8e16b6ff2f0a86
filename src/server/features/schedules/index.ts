import type { Feature } from "../feature.ts";
import { ZoneCalendar } from "./calendar/calendar.ts";
import { readZoneRules } from "./calendar/zone-rules-file.ts";
import { scheduleModule } from "./commands.ts";
import { findScheduleProblems } from "./health.ts";
import { registerScheduleMetrics } from "./metrics.ts";
import { blockedSchedulesQuery, schedulesQuery } from "./queries.ts";
import { scheduleRoutes } from "./routes.ts";
import { ScheduleService } from "./service.ts";

export const schedulesFeature: Feature<ScheduleService> = {
  name: "schedules",
  modules: [scheduleModule],
  queries: [schedulesQuery, blockedSchedulesQuery],
  createService: (context) => new ScheduleService(context),
  routes: scheduleRoutes,
  registerMetrics: registerScheduleMetrics,
  async checkHealth({ shards }) {
    const led = shards.routes.replicas().filter(({ leads }) => leads);
    const scans = led.map((shard) =>
      shards.inSlices("", findScheduleProblems(shard.state, shard.wallMs())),
    );
    return (await Promise.all(scans)).flat();
  },
  createCalendar: (config, files) =>
    new ZoneCalendar(readZoneRules(files, config.schedules.zonesFile)),
};
