/** Routes that summarize a tenant's load, workers and problems. */

import {
  loadHistorySchema,
  overviewSchema,
  taskWorkerSchema,
  workersSchema,
} from "../../../../common/api/schemas/cluster.ts";
import { apiField } from "../../../../common/api/schemas/common.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import type { ConnectedWorker } from "../../../router/admin/connected-workers.ts";
import type { WorkerTasks } from "../../../router/admin/overview.ts";
import { historyNumbers } from "../../../router/admin/samples.ts";
import { requestedId } from "../fields.ts";
import { limitOf, limitParameter } from "../handler-tools.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import { raftGroupResponse } from "./cluster.ts";
import { readVisibleTask, taskParameter } from "./read.ts";

const route = routeFactory(routeTags.admin, taskParameter);

export const overviewRoutes = [
  route({
    id: "getOverview",
    endpoint: "GET /admin/overview",
    summary: "Get the cluster's problems, the tenant's backlog and its most failing queues",
    role: "admin",
    queues: "allowed",
    response: [200, overviewSchema, "The combined view of all nodes that responded"],
    async handle({ context, deps, tenant, identity, missing }) {
      const overview = await deps.overview.overview(tenant, identity.queues, missing);
      const { problems, nodes, leader, groups, disks } = overview;
      const { failing, mostlyFailing: _, unserved, oldest, ...sums } = overview.totals;
      return {
        node: context.options.nodeId,
        ok: problems.length === 0,
        problems,
        ...sums,
        createdPerSecond: roundRate(sums.createdPerSecond),
        settledPerSecond: roundRate(sums.settledPerSecond),
        completedPerSecond: roundRate(sums.completedPerSecond),
        failedPerSecond: roundRate(sums.failedPerSecond),
        oldest: oldest && { queue: oldest.queue, ageMs: oldest.ageMs },
        failing,
        unserved,
        leader,
        nodes,
        groups: groups.map(raftGroupResponse),
        disks,
      };
    },
  }),
  route({
    id: "getHistory",
    endpoint: "GET /admin/history",
    summary: "Get the load of the last hour, as recorded by the responding node",
    role: "admin",
    queues: "allowed",
    query: { queue: apiField.managedQueue("Only the load of this queue") },
    response: [200, loadHistorySchema, "Samples of all queues together, or of one busy queue"],
    async handle(call) {
      const { queue = null } = call.query;
      // The totals include queues that a restricted token may not see.
      const isHidden = queue === null && call.identity.queues !== null;
      const samples = isHidden ? [] : call.deps.loadHistory.read(call.tenant, queue);
      return {
        columns: ["atMs", ...historyNumbers],
        samples: samples.map(({ atMs, values }) => [atMs, ...values.map(roundRate)]),
      };
    },
  }),
  route({
    id: "getTaskWorker",
    endpoint: "GET /tasks/:id/worker",
    summary: "Get the address and client of the worker that holds a task",
    role: "admin",
    response: [200, taskWorkerSchema, "null if the task is not leased or no node knows its worker"],
    async handle(call) {
      const task = await readVisibleTask(call, requestedId(call));
      return { worker: task.state === "leased" ? await call.deps.holders.find(task) : null };
    },
  }),
  route({
    id: "listWorkers",
    endpoint: "GET /admin/workers",
    summary: "List the busy and idle workers, with their queues and oldest leases",
    role: "admin",
    queues: "allowed",
    query: { limit: limitParameter(100) },
    response: [200, workersSchema, "The workers"],
    handle: listWorkers,
  }),
];

async function listWorkers(call: HttpCall<unknown, unknown, "limit">) {
  const { deps, tenant, identity } = call;
  const limit = limitOf(call);
  const [busy, connected] = await Promise.all([
    deps.overview.workers(tenant, identity.queues, constants.listPage, call.missing),
    deps.workers.list(tenant, identity.queues),
  ]);
  const holding = new Set(busy.workers.map(({ worker }) => worker));
  const idle = [...connected.workers.keys()].filter((name) => !holding.has(name)).sort();
  const all = [...busy.workers, ...idle.map((worker) => ({ worker, tasks: 0, oldest: [] }))];
  return {
    workers: all
      .slice(0, limit)
      .map((one) => workerResponse(one, connected.workers.get(one.worker))),
    isComplete: busy.isAll && connected.isAll && all.length <= limit,
  };
}

function workerResponse(
  { worker, tasks, oldest }: WorkerTasks,
  connected: ConnectedWorker | undefined,
) {
  const queues = connected ? connected.queues : [...new Set(oldest.map(({ queue }) => queue))];
  return {
    workerId: worker,
    ...(queues && { queues: [...queues].sort() }),
    ...(connected && {
      lastSeenAt: formatTime(connected.lastSeenMs),
      node: connected.node,
      address: connected.address,
      client: connected.client,
    }),
    tasks,
    oldest: oldest.map(({ id, queue, sinceMs, leaseUntilMs, attempts }) => ({
      id,
      queue,
      since: formatTime(sinceMs),
      leaseUntil: formatTime(leaseUntilMs),
      attempts,
    })),
  };
}

function roundRate(rate: number): number {
  return Math.round(rate * 100) / 100;
}
