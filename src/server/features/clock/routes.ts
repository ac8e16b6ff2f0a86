/** The HTTP route that repairs what a wrong clock has left behind. */
import { audited } from "../../edge/http/handler-tools.ts";
import { routeFactory, routeTags } from "../../edge/http/route.ts";
import type { ClockService } from "./service.ts";

const route = routeFactory<ClockService>(routeTags.admin);

export const clockRoutes = [
  route({
    id: "repairClock",
    endpoint: "POST /admin/clock/repair",
    summary: "Confirm that the clock is right, and repair what a wrong clock has left behind",
    role: "operator",
    response: [204, null, "Schedules continue from the current time"],
    async handle(call) {
      await audited(call, "clock repair", {}, () => call.service.repair(call.tenant));
    },
  }),
];
