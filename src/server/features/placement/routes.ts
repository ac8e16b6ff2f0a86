/** The HTTP routes that show, change and preview the placement of shards. */
import { apiField, naming, plain } from "../../../common/api/schemas/common.ts";
import { pathParameter } from "../../edge/http/fields.ts";
import { audited } from "../../edge/http/handler-tools.ts";
import { routeFactory, routeTags } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import type { PlacementAdmin } from "./admin.ts";
import { recoverShardsBody, recoverySchema } from "./recovery-schema.ts";
import {
  placementSchema,
  planPlacementBody,
  reserveStopBody,
  stopCheckSchema,
  stopTtlSecondsDefault,
  updatePlacementBody,
} from "./schema.ts";

const route = routeFactory<PlacementAdmin>(routeTags.admin);
const memberRoute = routeFactory<PlacementAdmin>(routeTags.admin, {
  id: naming("node", apiField.string("ID of the node")),
});

export const placementRoutes = [
  route({
    id: "getPlacement",
    endpoint: "GET /admin/placement",
    summary: "Get the nodes of each shard, the moves in progress, and the plan",
    role: "known",
    response: [200, placementSchema, "The placement, as this node sees it"],
    handle: ({ service }) => service.report(),
  }),
  memberRoute({
    id: "checkStop",
    endpoint: "GET /admin/members/:id/may-stop",
    summary:
      "Check whether a node's stop could be reserved now; only a reservation permits the stop",
    role: "operator",
    response: [200, stopCheckSchema, "Whether the node may stop, by a new survey of all nodes"],
    handle: (call) => call.service.checkStop(pathParameter(call, "id")),
  }),
  memberRoute({
    id: "reserveStop",
    endpoint: "POST /admin/members/:id/stop-reservation",
    summary: "Check whether a node may stop, and if so, count it as stopped until it has restarted",
    role: "operator",
    body: reserveStopBody,
    example: { ttlSeconds: 600 },
    response: [200, stopCheckSchema, "Whether the node may stop, in which case that is reserved"],
    handle(call) {
      const member = pathParameter(call, "id");
      const { holder, ttlSeconds = stopTtlSecondsDefault } = call.body;
      return audited(
        call,
        "stop reserve",
        { member, ttlSeconds },
        () => call.service.reserveStop(member, ttlSeconds, holder),
        ({ mayStop }) => ({ mayStop }),
      );
    },
  }),
  memberRoute({
    id: "releaseStop",
    endpoint: "DELETE /admin/members/:id/stop-reservation",
    summary: "End the reservation of a node that will not stop",
    role: "operator",
    query: {
      holder: plain(apiField.string("The holder that the reservation was made with")),
      force: apiField.boolean("Ends it whoever holds it"),
    },
    response: [204, null, "The node has no reservation"],
    async handle(call) {
      const member = pathParameter(call, "id");
      const { holder, force = "false" } = call.query;
      if (force !== "true" && force !== "false") throw fieldError("force", "must be true or false");
      await audited(call, "stop release", { member, ...(force === "true" && { force }) }, () =>
        call.service.releaseStop(member, holder, force === "true"),
      );
    },
  }),
  route({
    id: "updatePlacement",
    endpoint: "POST /admin/placement",
    summary: "Change the number of replicas, drain or remove a node, or pause or pace moves",
    role: "operator",
    body: updatePlacementBody,
    example: { replicas: 3 },
    response: [200, placementSchema, "The new placement; shards move in the background"],
    handle: (call) => audited(call, "placement", call.body, () => call.service.update(call.body)),
  }),
  route({
    id: "planPlacement",
    endpoint: "POST /admin/placement/plan",
    summary: "Get the moves that a change would cause, without making it",
    role: "operator",
    body: planPlacementBody,
    example: { drain: "n4" },
    response: [200, placementSchema, "The placement as it would be after the change"],
    handle: ({ service, body }) => service.preview(body),
  }),
  route({
    id: "recoverShards",
    endpoint: "POST /admin/placement/recover",
    summary: "Recover shards that have lost their majority, or get what that would lose",
    role: "operator",
    body: recoverShardsBody,
    example: { shards: [3] },
    response: [200, recoverySchema, "What each shard continues from, and what it may lose"],
    handle(call) {
      const { service, body, request } = call;
      // Reading a backup takes as long as its size requires, so it never counts as slow.
      request.waitMs = Number.MAX_SAFE_INTEGER;
      const { shards, ...flags } = body;
      return audited(
        call,
        "recover",
        { ...flags, ...(shards && { shards: shards.join() }) },
        () => service.recover(body),
        (report) => ({ shards: report.shards.map(({ shard }) => shard).join() }),
      );
    },
  }),
];
