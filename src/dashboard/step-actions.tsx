/** The dialogs that send a signal to a task, and retry it from a step. */
import { call, pathOf, send } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { openDialog } from "./parts/dialog.tsx";
import { Field, formTexts } from "./parts/field.tsx";
import { withRawMember } from "./pure/exact-json.ts";
import { type FormField, valuesOf } from "./pure/form.ts";
import { plural } from "./pure/format.ts";
import type { StepJson } from "./pure/types.ts";
import { refreshSummary } from "./summary.ts";
import { newRequestKey } from "./task-actions.tsx";

const nameField: FormField = {
  name: "name",
  label: "Signal name",
  kind: "text",
  isRequired: true,
  isWhole: true,
};
const payloadField: FormField = {
  name: "payload",
  label: "Payload, as JSON",
  kind: "json",
  hint: "Optional. The step that waits for the signal returns it.",
  isWhole: true,
};

/** @param names - the signals to suggest; the first is filled in */
export function sendSignal(id: string, names: readonly string[], onDone: () => void): void {
  // One id per dialog, so that submitting again after an error counts once.
  const signalId = newRequestKey();
  openDialog({
    title: "Send a signal",
    text: "If no step waits for this signal yet, the task keeps it until one does.",
    action: "Send",
    fields: (
      <div class="fields">
        <Field field={nameField} text={names[0]} names={names} />
        <Field field={payloadField} />
      </div>
    ),
    run: async (form) => {
      const { name, payload } = valuesOf([nameField, payloadField], formTexts(form));
      const head = { name, signalId };
      const body = payload === undefined ? head : withRawMember(head, "payload", `${payload}`);
      const { duplicate } = await send<{ duplicate: boolean }>(`tasks/${pathOf(id)}/signals`, body);
      onDone();
      return duplicate ? "The signal had already been received" : `Signal ${name} sent`;
    },
  });
}

/** The dialogs that confirm a refused retry, by the field that the refusal names. */
const confirmations = new Map([
  ["compensated", { title: "Has the task undone its work?", action: "Yes, start over" }],
  ["repeat", { title: "Risk a second effect?", action: "Repeat" }],
]);

export function retryFromStep(
  { id }: { readonly id: string },
  from: StepJson,
  steps: readonly StepJson[],
  onDone: () => void,
): void {
  const later = steps.filter(({ sequence }) => sequence > from.sequence);
  const hasChildren = [from, ...later].some(
    (step) => step.kind === "child" && step.state === "waiting",
  );
  const dropped =
    later.length === 0
      ? "This step is discarded and runs again, with its side effects."
      : `This step and ${plural(later.length, "later step")} are discarded and run again, with their side effects.`;
  const effect =
    from.cleanup && from.state === "failed"
      ? "This cleanup step runs again, and completed steps keep their results."
      : `${dropped} Earlier steps keep their results.${hasChildren ? " The unfinished child tasks of discarded steps are canceled." : ""}`;
  const retry = async (confirmed: object = {}) => {
    // Not repeated automatically, because a repeat would discard the step's new result too.
    const body = { fromStep: from.name, ...confirmed };
    await call(`tasks/${pathOf(id)}/retry`, { method: "POST", body });
    refreshSummary();
    onDone();
    return `The task runs again from ${from.name}`;
  };
  const askToConfirm = (thrown: unknown): never => {
    if (!(thrown instanceof ApiError)) throw thrown;
    const field = thrown.field ?? "";
    const dialog = confirmations.get(field);
    const text = `The retry was refused because ${thrown.message}.`;
    if (dialog)
      openDialog({ ...dialog, text, isDangerous: true, run: () => retry({ [field]: true }) });
    throw thrown;
  };
  openDialog({
    title: `Retry from ${from.name}?`,
    text: effect,
    action: "Retry",
    isDangerous: true,
    run: () => retry().catch(askToConfirm),
  });
}
