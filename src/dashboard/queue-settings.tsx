/** The form for a queue's settings. Settings without a field are preserved. */
import { pathOf, readForEdit } from "./api.ts";
import { openDialogAfter } from "./parts/dialog.tsx";
import { Fields, formTexts } from "./parts/field.tsx";
import { type FieldValues, type FormField, textsOf, valuesOf } from "./pure/form.ts";
import { span } from "./pure/format.ts";
import { inheritedOptionFields } from "./pure/task-options.ts";

const editable: readonly FormField[] = [
  ...inheritedOptionFields,
  { name: "breakerFailures", label: "Failures that open the breaker", kind: "number" },
  { name: "breakerSeconds", label: "Breaker open time", kind: "duration" },
  { name: "limits", label: "Limits", kind: "list" },
  { name: "copyTo", label: "Copy new tasks to", kind: "list" },
  { name: "webhook", label: "Default webhook", kind: "text" },
  { name: "webhookStates", label: "States that call the webhook", kind: "list" },
  { name: "deadLetterQueue", label: "Dead-letter queue", kind: "text" },
  { name: "ordered", label: "Strict order per fairness key", kind: "boolean" },
  {
    name: "onFailure",
    label: "When an ordered task fails",
    kind: "text",
    choices: ["block", "skip"],
  },
  { name: "maxCompleted", label: "Completed tasks to keep", kind: "number" },
  { name: "maxFailed", label: "Other finished tasks to keep", kind: "number" },
  { name: "maxLeased", label: "Maximum leased tasks", kind: "number" },
  { name: "maxStarts", label: "Maximum starts per period", kind: "number" },
  { name: "startsPeriodSeconds", label: "Period of the starts, in seconds", kind: "number" },
  { name: "eventLogSize", label: "Events to keep in the log", kind: "number" },
  { name: "requeueExpiredLeases", label: "Expired leases use no attempt", kind: "boolean" },
];

/** The settings that the page of a queue shows. */
export const shownSettings: readonly FormField[] = [
  ...editable,
  { name: "singleShard", label: "All tasks in one shard", kind: "boolean" },
  { name: "keysAreExternalIds", label: "Idempotency keys are external ids", kind: "boolean" },
  { name: "priorities", label: "Allowed priorities", kind: "list" },
  {
    name: "keyBreakerFailures",
    label: "Failures that open a fairness key's breaker",
    kind: "number",
  },
  { name: "keyWeights", label: "Weights of fairness keys", kind: "list" },
];

/** Formats a setting for display. */
export function settingText({ kind, choices }: FormField, value: unknown): string {
  if (kind === "duration") return span(Number(value) * 1_000);
  if (Array.isArray(value)) return value.join(", ");
  return choices ? String(value).replaceAll("_", " ") : String(value);
}

export function editSettings(queue: string, onChange: () => void): void {
  const loading = readForEdit<FieldValues>(`queues/${pathOf(queue)}`);
  openDialogAfter(loading, ({ current, save }) => ({
    title: `Settings of ${queue}`,
    text: "Empty fields use the server's defaults.",
    action: "Save",
    isWide: true,
    fields: <Fields of={editable} texts={textsOf(editable, current)} />,
    run: async (form) => {
      const { queue: _, warnings, ...kept } = current;
      await save({ ...kept, ...valuesOf(editable, formTexts(form)) });
      onChange();
      return `Settings of ${queue} saved`;
    },
  }));
}
