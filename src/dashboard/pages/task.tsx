/** The page of one task: timeline, steps, payload and result. */

import { useState } from "preact/hooks";
import { shortTaskId } from "../../common/base/task/id.ts";
import { stateDetail } from "../../common/base/task/state-summary.ts";
import { call, canManage, hasRole, link, pathOf, send } from "../api.ts";
import { useEvents } from "../events.ts";
import { changeOrder } from "../order-actions.tsx";
import {
  Button,
  Facts,
  failureReasonWords,
  Loading,
  LoadingPage,
  Meter,
  Name,
  PageHead,
  Panel,
  QueueLink,
  RelativeTime,
  StateBadge,
  TaskIdLink,
} from "../parts/basic.tsx";
import { openDialog } from "../parts/dialog.tsx";
import { Exception } from "../parts/exception.tsx";
import { StepTimeline } from "../parts/step-timeline.tsx";
import { Timeline } from "../parts/timeline.tsx";
import { copyText, Tree } from "../parts/tree.tsx";
import { type Polled, usePath, usePolling } from "../polling.ts";
import { plural } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { shownException } from "../pure/stack.ts";
import { acceptsSignals, awaitedSignals, delayReason } from "../pure/steps.ts";
import { isFinishedState } from "../pure/timeline.ts";
import type {
  StepJson,
  TaskJson as TaskData,
  TaskStepsJson,
  TaskWithResultJson,
} from "../pure/types.ts";
import { sendSignal } from "../step-actions.tsx";
import { actOnTasks, confirmCancel, createTask } from "../task-actions.tsx";
import { TaskLogPanel } from "./task-log.tsx";
import { TaskOutputPanel } from "./task-output.tsx";

/** The fields that a live event updates. */
type TaskUpdate = Pick<TaskData, "state" | "attempts" | "progress" | "progressText">;

/** Polling interval. Events report every change, but their stream may be interrupted. */
const everyMs = 5_000;
/** Polling interval of the steps, whose changes are not events. */
const stepsMs = 2_000;

/** Polls a task with its result, and applies its live events. */
function useTask(id: string): Polled<TaskWithResultJson> {
  const [update, setUpdate] = useState<TaskUpdate | null>(null);
  const { data, error, reload } = usePolling<TaskWithResultJson>(
    async (signal) => {
      // Only GET /tasks/:id includes the attempts and the progress.
      const [both, task] = await Promise.all([
        call<TaskWithResultJson>(`tasks/${pathOf(id)}/result`, { signal }),
        call<TaskData>(`tasks/${pathOf(id)}`, { signal }),
      ]);
      return { ...both, task };
    },
    id,
    everyMs,
  );
  const isRunning = data !== null && !isFinishedState(data.task.state);
  useEvents(isRunning ? `tasks/${pathOf(id)}/events` : null, (name, event) => {
    if (name === "output") return;
    const now = event as TaskUpdate;
    setUpdate(now);
    const isOther = now.state !== data?.task.state || now.attempts !== data?.task.attempts;
    if (name === "gone" || isOther) reload();
  });
  if (data === null || update?.state !== data.task.state) return { data, error, reload };
  return { data: { ...data, task: { ...data.task, ...update } }, error, reload };
}

export function TaskDetailPage({ name: id }: { readonly name: string }) {
  const { data, error, reload: reloadTask } = useTask(id);
  const { data: record, ...stepsPoll } = usePath<TaskStepsJson>(
    data?.task.hasSteps && link.value === null ? `tasks/${pathOf(id)}/steps` : null,
    stepsMs,
    data?.task.updatedAt,
  );
  const reload = (): void => {
    reloadTask();
    stepsPoll.reload();
  };
  const up = ["Tasks", routeHref(["tasks"])] as const;
  if (data === null) {
    return <LoadingPage title="Task" up={up} error={error} />;
  }
  const { task, result } = data;
  const steps = record?.steps ?? [];
  const { queue, state } = task;
  const exception = state === "completed" ? null : shownException(task);
  return (
    <>
      <PageHead
        title={`Task ${shortTaskId(id)}`}
        up={
          link.value === null ? [`Tasks of ${queue}`, routeHref(["tasks"], { queue })] : undefined
        }
        about={<Summary task={task} steps={steps} />}
      >
        {link.value === null && <Actions task={task} steps={steps} reload={reload} />}
      </PageHead>
      {exception && (
        <section
          class="verdict"
          aria-label="Error"
          data-kind={isFinishedState(state) ? "problem" : "notice"}
        >
          <Exception of={exception} />
        </section>
      )}
      {task.progress !== undefined && !isFinishedState(state) && <Progress task={task} />}
      <Panel title="Timeline">
        {record ? (
          <StepTimeline task={task} record={record} reload={reload} />
        ) : (
          <Timeline task={task} />
        )}
        {record === null && stepsPoll.error && <Loading error={stepsPoll.error} />}
      </Panel>
      <div class="columns">
        <Panel title="Payload">
          <Value value={task.payload} base64={task.payloadBase64} />
        </Panel>
        {task.attributes && (
          <Panel title="Attributes">
            <Value value={task.attributes} />
          </Panel>
        )}
        {result !== null && (state === "completed" || result.result !== undefined) && (
          <Panel title="Result">
            <Value value={result.result} base64={result.resultBase64} />
          </Panel>
        )}
      </div>
      <TaskOutputPanel id={id} isRunning={!isFinishedState(state)} />
      <TaskLogPanel id={id} isRunning={!isFinishedState(state)} />
      <Panel title="Details">
        <Details task={task} />
      </Panel>
    </>
  );
}

interface TaskProps {
  readonly task: TaskData;
  readonly steps: readonly StepJson[];
}

function Summary({ task, steps }: TaskProps) {
  return (
    <span class="with-marks">
      <StateBadge of={task.state} />
      {task.failureReason && <span>{failureReasonWords[task.failureReason]}</span>}
      <span>
        <QueueLink name={task.queue} />
      </span>
      {task.state !== "waiting" && (
        <span>{`${task.attempts} of ${task.maxAttempts} attempts`}</span>
      )}
      {stateDetail(task) && <span>{stateDetail(task)}</span>}
      {task.ending && task.state === "ready" && (
        <span class="mark reason">waits for a worker to run its cleanup</span>
      )}
      {task.unreadSignals && <span>{plural(task.unreadSignals, "unread signal")}</span>}
      {task.waitsFor && (
        <span class="mark reason">
          {task.state !== "ready" ? (
            delayReason(task.waitsFor, steps)
          ) : (
            <>
              waits for <a href={routeHref(["limits"])}>{task.waitsFor}</a>
            </>
          )}
        </span>
      )}
    </span>
  );
}

function Actions({ task, steps, reload }: TaskProps & { readonly reload: () => void }) {
  const signals = awaitedSignals(steps);
  const isFinished = isFinishedState(task.state);
  const canRetry = hasRole("admin") && isFinished && task.state !== "completed";
  const { queue, payload, priority, maxAttempts, tags, fairnessKey, attributes, rank } = task;
  const copy = () =>
    createTask({ queue, payload, priority, maxAttempts, tags, fairnessKey, attributes, rank });
  return (
    <>
      {hasRole("admin") && isFinished && (
        <Button onClick={() => actOnTasks("purge", [task], reload)}>Delete</Button>
      )}
      {canManage() && !isFinished && (
        <Button onClick={() => confirmCancel(task, reload)}>
          {task.ending ? "Skip the cleanup" : "Cancel task"}
        </Button>
      )}
      <Button onClick={() => share(task.id)}>Share</Button>
      {hasRole("producer") && task.payloadBase64 === undefined && (
        <Button onClick={copy}>Edit and run a copy</Button>
      )}
      {hasRole("admin") && !isFinished && (
        <Button onClick={() => changeOrder([task], reload)}>Priority and time</Button>
      )}
      {hasRole("producer") && task.hasSteps && acceptsSignals(task) && (
        <Button
          variant={signals.length > 0 && !isFinished ? "main" : undefined}
          onClick={() => sendSignal(task.id, signals, reload)}
        >
          Send signal
        </Button>
      )}
      {canRetry && (
        <Button variant="main" onClick={() => actOnTasks("retry", [task], reload)}>
          Retry
        </Button>
      )}
    </>
  );
}

/** Creates a read-only link to the task for someone without a token. */
function share(id: string): void {
  openDialog({
    title: "Share this task",
    text: "Anyone with the link sees this task, its payload, result and log, and nothing else.",
    action: "Copy the link",
    fields: (
      <label class="field">
        Expires after
        <select name="seconds">
          <option value="600">10 minutes</option>
          <option value="3600">1 hour</option>
        </select>
      </label>
    ),
    run: async (form) => {
      const seconds = Number(form.get("seconds"));
      const created = await send<{ link: string }>(`tasks/${pathOf(id)}/link`, { seconds });
      const page = location.href.replace(/#.*$/su, "");
      await copyText(`${page}${routeHref(["tasks", id], { link: created.link })}`);
      return "The link is copied";
    },
  });
}

function Progress({ task }: { readonly task: TaskData }) {
  const share = task.progress ?? 0;
  return (
    <section class="progress" aria-label="Progress">
      <b>{`${Math.round(share * 100)} %`}</b>
      <Meter value={share} max={1} label="Progress" />
      <span>{task.progressText}</span>
    </section>
  );
}

function Value({ value, base64 }: { readonly value: unknown; readonly base64?: string }) {
  if (base64 !== undefined) {
    return (
      <>
        <p class="soft">Not JSON. The bytes in base64:</p>
        <pre class="tree">{base64}</pre>
      </>
    );
  }
  if (value === undefined) return <p class="soft">None.</p>;
  return <Tree value={value} />;
}

function Details({ task }: { readonly task: TaskData }) {
  const { workflowId, schedule, traceParent, parentId, batchId, followsBatch } = task;
  const batchLink = (id?: string) => id && <Name of={id} href={routeHref(["batches", id])} />;
  return (
    <Facts
      of={[
        ["Id", <code key="id">{task.id}</code>],
        ["External id", task.externalId && <code>{task.externalId}</code>],
        ["Priority", String(task.priority)],
        ["Rank", task.rank?.toString()],
        ["Last started", task.startedAt && <RelativeTime at={task.startedAt} />],
        ["Expired leases", task.expiredLeases?.toString()],
        ["Worker", task.workerId],
        [
          "Lease ends",
          task.state === "leased" ? task.leaseUntil && <RelativeTime at={task.leaseUntil} /> : null,
        ],
        ["Tags", task.tags?.join(", ")],
        ["Fairness key", task.fairnessKey],
        [
          "Workflow id",
          workflowId && <Name of={workflowId} href={routeHref(["workflows", workflowId])} />,
        ],
        ["Name in the workflow", task.workflowTask],
        ["Parent task", parentId && <TaskIdLink id={parentId} />],
        ["Batch", batchLink(batchId)],
        ["Follows the batch", batchLink(followsBatch)],
        ["Schedule", schedule && <Name of={schedule} href={routeHref(["schedules", schedule])} />],
        ["Webhook", task.webhook && <WebhookCalls task={task} />],
        ["Trace", traceParent && <code>{traceParent}</code>],
      ]}
    />
  );
}

/** Each delivery is a task that is tagged with this task's id. */
function WebhookCalls({ task }: { readonly task: TaskData }) {
  if (!hasRole("admin")) return <>{task.webhook}</>;
  const calls = routeHref(["webhooks"], { task: task.id });
  return (
    <>
      {task.webhook} <a href={calls}>Calls</a>
    </>
  );
}
