/** The dialog that creates or edits a schedule. */
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { call, pathOf, send } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { navigate } from "./navigation.ts";
import { PlannedTime } from "./parts/basic.tsx";
import { Choice } from "./parts/choice.tsx";
import { openDialog, openDialogAfter } from "./parts/dialog.tsx";
import { Field, Fields, formTexts } from "./parts/field.tsx";
import { usePolling } from "./polling.ts";
import { type FieldTexts, type FieldValues, type FormField, formFieldError } from "./pure/form.ts";
import { routeHref } from "./pure/route.ts";
import {
  clockChangeFormFields,
  editableSchedule,
  periodFields,
  ruleFields,
  runOptionFields,
  scheduleBody,
  scheduledTaskFields,
  scheduleTexts,
  timingFields,
  timingOf,
  zoneField,
  zoneOfTexts,
} from "./pure/schedule-form.ts";
import { newTaskFormFields } from "./pure/task-options.ts";
import { localZone } from "./pure/zones.ts";
import { queueNames } from "./summary.ts";

/** The preview follows the form after a pause of this length in typing. */
const typingMs = 250;
const previewMs = 30_000;
const nameField: FormField = { name: "name", label: "Name", kind: "text", isRequired: true };
const namePattern = /^(?!\.\.?$)[\w.:-]{1,128}$/u;

/** @returns null if the schedule does not exist */
async function readDefinition(name: string): Promise<FieldValues | null> {
  try {
    return editableSchedule(await call<string>(`schedules/${pathOf(name)}`, { isRaw: true }));
  } catch (thrown) {
    if (thrown instanceof ApiError && thrown.code === "not_found") return null;
    throw thrown;
  }
}

async function readExisting(name: string): Promise<FieldValues> {
  const definition = await readDefinition(name);
  if (definition === null) throw new ApiError("not_found", 404, `${name} has been deleted.`);
  return definition;
}

export function createSchedule(): void {
  openDialog({
    title: "New schedule",
    action: "Create",
    isWide: true,
    fields: <ScheduleFields initial={{ timeZone: localZone(), payload: "{}" }} isNew />,
    run: async (form) => {
      const name = String(form.get("name")).trim();
      if (!namePattern.test(name)) {
        throw formFieldError("name", "Enter up to 128 letters, digits and the characters . _ : -");
      }
      const body = scheduleBody(formTexts(form));
      if ((await readDefinition(name)) !== null) {
        throw formFieldError("name", `The schedule ${name} already exists. Choose another name.`);
      }
      await send(`schedules/${pathOf(name)}`, body, "PUT");
      navigate(routeHref(["schedules", name]));
      return `${name} created`;
    },
  });
}

export function editSchedule(name: string, onChange: () => void): void {
  openDialogAfter(readExisting(name).then(scheduleTexts), (initial) => ({
    title: `Edit ${name}`,
    action: "Save",
    isWide: true,
    fields: <ScheduleFields initial={initial} />,
    run: async (form) => {
      const body = scheduleBody(formTexts(form), initial, await readExisting(name));
      await send(`schedules/${pathOf(name)}`, body, "PUT");
      onChange();
      return `${name} saved`;
    },
  }));
}

function ScheduleFields(props: { readonly initial: FieldTexts; readonly isNew?: boolean }) {
  const { initial, isNew } = props;
  const [rule, setRule] = useState(ruleFields.find(({ name }) => initial[name])?.name ?? "cron");
  const [texts, setTexts] = useState(initial);
  const element = useRef<HTMLDivElement>(null);
  const timer = useRef(0);
  const readLater = (): void => {
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => {
      const form = element.current?.closest("form");
      if (form) setTexts(formTexts(new FormData(form)));
    }, typingMs);
  };
  useEffect(readLater, [rule]);
  const zones = useMemo(() => ["UTC", ...Intl.supportedValuesOf("timeZone")], []);
  const queues = useMemo(queueNames, []);
  const isLocal = rule === "cron" || rule === "rrule";
  return (
    <div class="form-parts" ref={element} onInput={readLater}>
      <div class="fields">
        {isNew && <Field field={nameField} />}
        <Field
          field={{ ...newTaskFormFields.queue, isWhole: !isNew }}
          text={initial["queue"]}
          names={queues}
        />
      </div>
      <Choice
        label="Kind of rule"
        options={ruleFields.map(({ name, title }) => [name, title])}
        value={rule}
        onChange={setRule}
      />
      <div class="fields">
        {ruleFields
          .filter(({ name }) => name === rule)
          .map((field) => (
            <Field key={rule} field={{ ...field, isRequired: true }} text={initial[rule]} />
          ))}
        <Field field={zoneField} text={initial["timeZone"]} names={zones} />
      </div>
      <Fields of={periodFields} texts={initial} />
      <NextRuns texts={texts} hasRule={Boolean(texts[rule]?.trim())} />
      <Field field={newTaskFormFields.payload} text={initial["payload"]} />
      <details>
        <summary>Options of the runs</summary>
        <Fields
          of={[...runOptionFields, ...(isLocal ? clockChangeFormFields : [])]}
          texts={initial}
        />
      </details>
      <details>
        <summary>Options of the tasks</summary>
        <Fields of={scheduledTaskFields} texts={initial} />
      </details>
    </div>
  );
}

/** The next run times, as the server computes them. */
function NextRuns({ texts, hasRule }: { readonly texts: FieldTexts; readonly hasRule: boolean }) {
  const load = async (signal: AbortSignal) => {
    const request = { method: "POST", body: timingOf(texts), signal } as const;
    return (await call<{ times: readonly string[] }>("schedules/preview", request)).times;
  };
  const key = JSON.stringify(timingFields.map(({ name }) => texts[name] ?? ""));
  const { data: times, error } = usePolling(load, hasRule ? key : null, previewMs);
  return (
    <section class="next-runs" aria-label="Next runs" aria-live="polite">
      <h3>Next runs</h3>
      {!hasRule && <p class="soft">Enter a rule to see when it runs.</p>}
      {error && <p class="error-text">{error.message}</p>}
      {times?.length === 0 && <p class="soft">None: all times of this rule have passed.</p>}
      <ol>
        {times?.map((at) => (
          <li key={at}>
            <PlannedTime at={at} zone={zoneOfTexts(texts)} />
          </li>
        ))}
      </ol>
    </section>
  );
}
