/** The timeline of a task that has steps or signals. Their names and values are untrusted. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { hasRole, pathOf } from "../api.ts";
import { usePath } from "../polling.ts";
import { writeExact } from "../pure/exact-json.ts";
import { plural } from "../pure/format.ts";
import {
  acceptsSignals,
  awaitedSignals,
  isOpenStep,
  recentEntries,
  stepExtent,
  stepOutcome,
  timelineEntries,
} from "../pure/steps.ts";
import { isFinishedState } from "../pure/timeline.ts";
import type { SignalJson, StepJson, TaskJson, TaskStepsJson } from "../pure/types.ts";
import { retryFromStep, sendSignal } from "../step-actions.tsx";
import { Button, Loading, PlannedTime, stateWord, TaskIdLink } from "./basic.tsx";
import { now } from "./clock.ts";
import { AttemptRow, Failure, TimelineList, TimelineRow } from "./timeline.tsx";
import { Tree } from "./tree.tsx";

/** Entries that are rendered initially. A task can have 1,000 steps and 1,000 signals. */
const firstEntries = 50;
const previewChars = 160;
/** Polling interval of an opened value that is not inline. Only a loop's can change. */
const valueMs = 60_000;

/** The task states whose colors the steps share. */
const stepColors: Readonly<Record<string, string>> = { retrying: "delayed", running: "leased" };

interface StepTimelineProps {
  readonly task: TaskJson;
  readonly record: TaskStepsJson;
  readonly reload: () => void;
}

export function StepTimeline(props: StepTimelineProps) {
  const { task, record } = props;
  const [isWhole, setWhole] = useState(false);
  const all = timelineEntries(task, record);
  const shown = isWhole ? all : recentEntries(all, firstEntries);
  return (
    <TimelineList task={task}>
      {shown.length < all.length && (
        <li data-state="rest">
          <Button variant="link" onClick={() => setWhole(true)}>
            {`Show ${plural(all.length - shown.length, "earlier entry", "earlier entries")}`}
          </Button>
        </li>
      )}
      {shown.map((entry) => {
        if (entry.kind === "step") return <StepRow key={entry.key} {...props} step={entry.step} />;
        if (entry.kind === "signal") return <SignalRow key={entry.key} signal={entry.signal} />;
        return <AttemptRow key={entry.key} attempt={entry.attempt} isAtEnd />;
      })}
    </TimelineList>
  );
}

function StepRow(props: StepTimelineProps & { readonly step: StepJson }) {
  const { task, record, reload, step } = props;
  const { name, kind, state, until, childId, childState } = step;
  const isTaskFinished = isFinishedState(task.state);
  const isWaiting = state === "waiting";
  const hasResult = state === "completed" || (state === "running" && kind === "loop");
  const { start, length } = stepExtent(task, step, now.value);
  const canSignal = isWaiting && kind === "signal" && acceptsSignals(task) && hasRole("producer");
  const side = (
    <span class="step-side">
      {canSignal && (
        <Button variant="link" onClick={() => sendSignal(task.id, awaitedSignals([step]), reload)}>
          Send signal<span class="hidden">{` to ${name}`}</span>
        </Button>
      )}
      {hasRole("admin") && task.state !== "leased" && (
        <Button variant="link" onClick={() => retryFromStep(task, step, record.steps, reload)}>
          Retry from here<span class="hidden">{`, ${name}`}</span>
        </Button>
      )}
      <span class="step-extent" aria-hidden="true">
        <span style={{ "--start": `${start * 100}%`, width: `${length * 100}%` }} />
      </span>
    </span>
  );
  return (
    <TimelineRow
      state={isOpenStep(step) && isTaskFinished ? "rest" : (stepColors[state] ?? state)}
      at={step.startedAt}
      side={side}
    >
      <b>{name}</b>
      {` ${stepOutcome(step)}`}
      {isOpenStep(step) && until && !isTaskFinished && (
        <>
          {isWaiting ? " until " : " "}
          <PlannedTime at={until} />
        </>
      )}
      {childId && (
        <span class="soft">
          {" "}
          <TaskIdLink id={childId} />
          {childState && `, ${stateWord(childState).toLowerCase()}`}
        </span>
      )}
      {step.cleanup && <span class="soft"> (cleanup)</span>}
      {step.discardedSignals && (
        <span class="soft">{`; skipped ${plural(step.discardedSignals, "invalid signal")}`}</span>
      )}
      {step.omitted ? (
        <Disclosure summary={hasResult ? "Show the result" : "Show the error"}>
          <OmittedOutcome id={task.id} step={step} />
        </Disclosure>
      ) : (
        <>
          <Failure of={step} />
          <InlineValue value={resultOf(step)} />
        </>
      )}
    </TimelineRow>
  );
}

/** A child that is worked over gRPC can have a result that is not JSON. */
function resultOf({ result, resultBase64 }: StepJson): unknown {
  return resultBase64 === undefined ? result : { resultBase64 };
}

/** A signal that a step has consumed is not listed: its payload is the result of that step. */
function SignalRow({ signal }: { readonly signal: SignalJson }) {
  const { name, receivedAt, payload, omitted } = signal;
  return (
    <TimelineRow state="ready" at={receivedAt}>
      {"Signal "}
      <b>{name}</b>
      {" arrived"}
      <span class="soft">
        {", and is unread"}
        {omitted && "; its payload is too large to list"}
      </span>
      <InlineValue value={payload} />
    </TimelineRow>
  );
}

/** Shows a short value on one line, and a longer or nested one as a tree on demand. */
function InlineValue({ value }: { readonly value: unknown }) {
  if (value === undefined || value === null) return null;
  const text = writeExact(value, 0);
  const preview = <code>{text.slice(0, previewChars)}</code>;
  if (text.length <= previewChars / 4) return <p class="soft">{preview}</p>;
  return (
    <Disclosure summary={preview}>
      <Tree value={value} />
    </Disclosure>
  );
}

/** Renders its children only while it is open. */
function Disclosure(props: {
  readonly summary: ComponentChildren;
  readonly children: ComponentChildren;
}) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details class="step-value" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary class="soft">{props.summary}</summary>
      {isOpen && props.children}
    </details>
  );
}

/** Loads a result or error that the list of steps omits. */
function OmittedOutcome({ id, step }: { readonly id: string; readonly step: StepJson }) {
  const path = `tasks/${pathOf(id, "steps", step.name)}`;
  const { data, error } = usePath<StepJson>(path, valueMs, step.finishedAt);
  if (data === null) return <Loading error={error} />;
  return data.error ? <Failure of={data} /> : <Tree value={resultOf(data)} />;
}
