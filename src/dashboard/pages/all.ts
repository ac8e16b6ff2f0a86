/** All pages except the overview, as one lazily loaded bundle (dashboard/lazy-pages.tsx). */
import type { ComponentChildren } from "preact";
import { BatchDetailPage, BatchesPage } from "./batches.tsx";
import { ClusterPage } from "./cluster.tsx";
import { ElectionsPage } from "./elections.tsx";
import { ErrorsPage } from "./errors.tsx";
import { LimitsPage } from "./limits.tsx";
import { QueueDetailPage } from "./queue.tsx";
import { QueuesPage } from "./queues.tsx";
import { ScheduleDetailPage, SchedulesPage } from "./schedules.tsx";
import { TaskDetailPage } from "./task.tsx";
import { TasksPage } from "./tasks.tsx";
import { WebhooksPage } from "./webhooks.tsx";
import { WorkersPage } from "./workers.tsx";
import { WorkflowDetailPage, WorkflowsPage } from "./workflows.tsx";

/** List pages, by the first segment of the route. */
export const listPages: Readonly<Record<string, () => ComponentChildren>> = {
  queues: QueuesPage,
  tasks: TasksPage,
  errors: ErrorsPage,
  workers: WorkersPage,
  schedules: SchedulesPage,
  workflows: WorkflowsPage,
  batches: BatchesPage,
  limits: LimitsPage,
  webhooks: WebhooksPage,
  elections: ElectionsPage,
  cluster: ClusterPage,
};

/** Detail pages. The second segment of the route is the item's name. */
export const namedPages: Readonly<
  Record<string, (props: { readonly name: string }) => ComponentChildren>
> = {
  queues: QueueDetailPage,
  tasks: TaskDetailPage,
  schedules: ScheduleDetailPage,
  workflows: WorkflowDetailPage,
  batches: BatchDetailPage,
};
