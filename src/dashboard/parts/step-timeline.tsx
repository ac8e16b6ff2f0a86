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
import { AttemptRow, TimelineList, TimelineRow } from "./timeline.tsx";
import { Tree } from "./tree.tsx";

/** Entries that are rendered initially. A task can have 1,000 steps and 1,000 signals. */
const firstEntries = 50;
const previewChars = 160;
/** Polling interval of an opened value that is not inline. Only a variable's can change. */
const valueMs = 60_000;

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
        <Button variant="link" onClick={() => retryFromStep(task.id, step, record.steps, reload)}>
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
      state={isWaiting && isTaskFinished ? "rest" : state}
      at={step.startedAt}
      side={side}
    >
      <b>{name}</b>
      {` ${stepOutcome(step, isTaskFinished)}`}
      {isWaiting && until && !isTaskFinished && (
        <>
          {" until "}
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
      {step.attempt > 1 && <span class="soft">{` in attempt ${step.attempt}`}</span>}
      {step.omitted ? (
        <Disclosure summary={state === "failed" ? "Show the error" : "Show the result"}>
          <OmittedOutcome id={task.id} step={step} />
        </Disclosure>
      ) : (
        <>
          {step.error && <pre class="error-text">{step.error}</pre>}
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

function SignalRow({ signal }: { readonly signal: SignalJson }) {
  const { name, receivedAt, consumedBy, payload, omitted } = signal;
  return (
    <TimelineRow state="ready" at={receivedAt}>
      {"Signal "}
      <b>{name}</b>
      {" arrived"}
      <span class="soft">
        {consumedBy === undefined ? ", not consumed" : `, consumed by ${consumedBy}`}
        {omitted && "; its payload is too large to list"}
      </span>
      {/* The payload of a consumed signal is the result of its step. */}
      {consumedBy === undefined && <InlineValue value={payload} />}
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
  return data.error ? <pre class="error-text">{data.error}</pre> : <Tree value={resultOf(data)} />;
}
