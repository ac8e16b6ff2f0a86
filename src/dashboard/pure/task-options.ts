/** The form fields for options of tasks. */
import { backoffPolicies } from "../../common/base/task/backoff-policies.ts";
import type { FormField } from "./form.ts";

/** What every new task has. */
export const newTaskFormFields = {
  queue: { name: "queue", label: "Queue", kind: "text", isRequired: true },
  priority: { name: "priority", label: "Priority, 0 to 9", kind: "number", placeholder: "0" },
  payload: {
    name: "payload",
    label: "Payload, as JSON",
    kind: "json",
    isRequired: true,
    isWhole: true,
  },
} as const satisfies Record<string, FormField>;

/** The options that a task can set, and for which a queue can have defaults. */
export const inheritedOptionFields: readonly FormField[] = [
  { name: "maxAttempts", label: "Attempts", kind: "number" },
  { name: "leaseSeconds", label: "Lease", kind: "duration" },
  {
    name: "backoffPolicy",
    label: "Delay between attempts",
    kind: "text",
    choices: backoffPolicies,
  },
  { name: "backoffSeconds", label: "First delay", kind: "duration" },
  { name: "backoffMaxSeconds", label: "Longest delay", kind: "duration" },
  { name: "failedRetentionSeconds", label: "Keep failed tasks for", kind: "duration" },
  { name: "doneRetentionSeconds", label: "Keep other finished tasks for", kind: "duration" },
  { name: "startWithinSeconds", label: "Expire if not started within", kind: "duration" },
  { name: "maxCrashes", label: "Maximum worker crashes", kind: "number" },
];
