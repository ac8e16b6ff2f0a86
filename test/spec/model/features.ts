/** The features of the model. What is due at the same instant happens in this order. */
import { admin } from "./admin.ts";
import { batches } from "./batches.ts";
import { breakers } from "./breakers.ts";
import { copies } from "./copies.ts";
import { deadLetters } from "./dead-letters.ts";
import { eventLog } from "./event-log.ts";
import { fairness } from "./fairness.ts";
import { keys } from "./keys.ts";
import { leases } from "./leases.ts";
import { limits } from "./limits.ts";
import type { Feature } from "./model.ts";
import { ordering } from "./ordering.ts";
import { pauses } from "./pauses.ts";
import { poisonTasks } from "./poison-tasks.ts";
import { queues } from "./queues.ts";
import { retention } from "./retention.ts";
import { retentionByCount } from "./retention-by-count.ts";
import { gracePeriods } from "./running.ts";
import { schedules } from "./schedules.ts";
import { singleShard } from "./single-shard.ts";
import { startDeadlines } from "./start-deadlines.ts";
import { steps } from "./steps.ts";
import { tasks } from "./tasks.ts";
import { uniqueTasks } from "./unique-tasks.ts";
import { updates } from "./updates.ts";
import { workflows } from "./workflows.ts";

export const features: readonly Feature[] = [
  queues,
  workflows,
  startDeadlines,
  tasks,
  leases,
  steps,
  poisonTasks,
  retention,
  admin,
  pauses,
  keys,
  breakers,
  copies,
  deadLetters,
  gracePeriods,
  limits,
  fairness,
  uniqueTasks,
  schedules,
  ordering,
  batches,
  updates,
  singleShard,
  eventLog,
  retentionByCount,
];
