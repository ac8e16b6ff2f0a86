/** A task's timeline drawn to scale, and the list of its attempts. */

import type { ComponentChildren } from "preact";
import { stepOfAttempt } from "../../common/base/task/state-summary.ts";
import { span } from "../pure/format.ts";
import { headline, shownException } from "../pure/stack.ts";
import { attemptsOf, isFinishedState, phasesOf } from "../pure/timeline.ts";
import type { AttemptJson, TaskJson } from "../pure/types.ts";
import { ExactTime, PlannedTime, stateWord } from "./basic.tsx";
import { now } from "./clock.ts";
import { Exception } from "./exception.tsx";

/** Minimum width of a phase, so that a short attempt is visible between days of waiting. */
const minFraction = 0.012;

const words = { delayed: "Delayed", waiting: "Waiting", running: "Running" };
const outcomes: Readonly<Record<string, string>> = {
  completed: "completed",
  failed: "failed permanently",
  nacked: "failed",
  lease_expired: "lost its worker",
  canceled: "was canceled",
};

/** Returns the task state whose color represents the attempt's outcome. */
function stateOf({ finishedAt, outcome }: AttemptJson): string {
  if (finishedAt === undefined) return "leased";
  return outcome === "completed" || outcome === "canceled" ? outcome : "failed";
}

export function Timeline({ task }: { readonly task: TaskJson }) {
  const phases = phasesOf(task, now.value);
  const [first, last] = [phases[0], phases.at(-1)];
  const wholeMs = Math.max(1, (last?.toMs ?? 0) - (first?.fromMs ?? 0));
  return (
    <div class="life">
      {phases.length > 0 && (
        <div class="life-line">
          {phases.map((phase) => {
            const lengthMs = phase.toMs - phase.fromMs;
            const state = phase.attempt ? stateOf(phase.attempt) : "rest";
            const name = phase.attempt ? `Attempt ${phase.attempt.number}` : words[phase.kind];
            return (
              <span
                key={`${phase.kind} ${phase.fromMs} ${phase.attempt?.number}`}
                data-state={state}
                title={`${name}: ${span(lengthMs)}`}
                style={{ flexGrow: Math.max(minFraction, lengthMs / wholeMs) }}
              >
                <b>{name}</b>
                <small>{span(lengthMs)}</small>
              </span>
            );
          })}
        </div>
      )}
      <TimelineList task={task}>
        {attemptsOf(task).map((attempt) => (
          <AttemptRow key={attempt.number} attempt={attempt} />
        ))}
      </TimelineList>
    </div>
  );
}

/** Lists the given rows between the task's creation and its current state. */
export function TimelineList(props: {
  readonly task: TaskJson;
  readonly children: ComponentChildren;
}) {
  const { task, children } = props;
  return (
    <ol class="life-steps">
      <TimelineRow state="ready" at={task.createdAt}>
        <b>Created</b>
      </TimelineRow>
      {children}
      {isFinishedState(task.state) ? (
        <End task={task} hasAttempts={attemptsOf(task).length > 0} />
      ) : (
        task.state !== "leased" && (
          <TimelineRow state={task.state}>
            <b>{stateWord(task.state)}</b>
            {task.runAt && (
              <>
                {["signal", "child", "batch"].includes(task.waitsFor ?? "")
                  ? " at most until "
                  : " until "}
                <PlannedTime at={task.runAt} />
              </>
            )}
          </TimelineRow>
        )
      )}
    </ol>
  );
}

export function TimelineRow(props: {
  readonly state: string;
  readonly at?: string | undefined;
  readonly side?: ComponentChildren;
  readonly children: ComponentChildren;
}) {
  const { state, at, side, children } = props;
  return (
    <li data-state={state}>
      {at === undefined ? <span class="exact">now</span> : <ExactTime at={at} />}
      <div>{children}</div>
      {side}
    </li>
  );
}

/** @param isAtEnd - shows when the attempt ended, instead of its start and duration */
export function AttemptRow(props: { readonly attempt: AttemptJson; readonly isAtEnd?: boolean }) {
  const { attempt, isAtEnd } = props;
  const { number, workerId, startedAt, finishedAt, outcome } = attempt;
  const step = stepOfAttempt(attempt);
  const startedMs = startedAt === undefined || isAtEnd ? null : Date.parse(startedAt);
  const tookMs =
    startedMs === null ? 0 : (finishedAt ? Date.parse(finishedAt) : now.value) - startedMs;
  const verb = outcome === undefined ? "is running" : (outcomes[outcome] ?? outcome);
  return (
    <TimelineRow state={stateOf(attempt)} at={isAtEnd ? finishedAt : startedAt}>
      <b>{step === "" ? `Attempt ${number}` : `Step ${step}`}</b>
      {startedMs === null
        ? ` ${verb}`
        : ` ${verb} ${outcome === undefined ? "for" : "after"} ${span(tookMs)}`}
      {workerId && <span class="soft">{` on ${workerId}`}</span>}
      <Failure of={attempt} />
    </TimelineRow>
  );
}

/** Shows the error of an attempt or step, and its stack on demand. */
export function Failure({ of }: { readonly of: Pick<AttemptJson, "error" | "exception"> }) {
  const exception = shownException(of);
  if (!exception) return null;
  if (!(exception.stack ?? exception.causes))
    return <pre class="error-text">{headline(exception)}</pre>;
  return (
    <details>
      <summary class="error-text">{headline(exception) || "Stack trace"}</summary>
      <Exception of={exception} />
    </details>
  );
}

/** A single successful attempt has no history, so the last row names the worker. */
function End({ task, hasAttempts }: { readonly task: TaskJson; readonly hasAttempts: boolean }) {
  const { state, createdAt, updatedAt, workerId } = task;
  return (
    <TimelineRow state={state} at={updatedAt}>
      <b>{stateWord(state)}</b>
      {` ${span(Date.parse(updatedAt) - Date.parse(createdAt))} after it was created`}
      {!hasAttempts && workerId && <span class="soft">{` on ${workerId}`}</span>}
    </TimelineRow>
  );
}
