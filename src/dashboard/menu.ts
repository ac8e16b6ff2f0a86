/** The pages, in the order of the menu. */
import {
  Boxes,
  Bug,
  CalendarClock,
  Crown,
  Gauge,
  Layers,
  LayoutDashboard,
  ListChecks,
  type LucideIcon,
  Server,
  Users,
  Webhook,
  Workflow,
} from "lucide-preact";

export interface MenuEntry {
  readonly path: string;
  readonly title: string;
  readonly icon: LucideIcon;
  /** The shortcut's letter, typed after "g". */
  readonly key: string;
  /** Any of these roles gives access to the page. */
  readonly roles: readonly string[];
}

const all = ["producer", "worker", "admin", "operator", "monitor"];
/** The roles that can read tasks. */
export const taskRoles = ["producer", "worker", "admin"];

export const menu: readonly MenuEntry[] = [
  { path: "", title: "Overview", icon: LayoutDashboard, key: "o", roles: all },
  { path: "queues", title: "Queues", icon: Layers, key: "q", roles: ["admin"] },
  { path: "tasks", title: "Tasks", icon: ListChecks, key: "t", roles: taskRoles },
  { path: "errors", title: "Errors", icon: Bug, key: "r", roles: taskRoles },
  { path: "workers", title: "Workers", icon: Users, key: "w", roles: ["admin"] },
  { path: "schedules", title: "Schedules", icon: CalendarClock, key: "s", roles: taskRoles },
  { path: "workflows", title: "Workflows", icon: Workflow, key: "f", roles: taskRoles },
  { path: "batches", title: "Batches", icon: Boxes, key: "b", roles: taskRoles },
  { path: "limits", title: "Limits", icon: Gauge, key: "l", roles: ["admin"] },
  { path: "webhooks", title: "Webhooks", icon: Webhook, key: "h", roles: ["admin"] },
  { path: "elections", title: "Elections", icon: Crown, key: "e", roles: taskRoles },
  { path: "cluster", title: "Cluster", icon: Server, key: "c", roles: all },
];
