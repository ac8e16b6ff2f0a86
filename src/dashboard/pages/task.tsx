/** One task: its life as a line of time, what it got, and what came out. */
import { useState } from "preact/hooks";
import { act, call, link, may, pathOf } from "../api.ts";
import { useEvents } from "../follow.ts";
import { useLive } from "../live.ts";
import { changeOrder } from "../order-actions.tsx";
import { Facts, Meter, PageHead, Panel, QueueLink, State, Time, Waiting } from "../parts/basic.tsx";
import { ask } from "../parts/dialog.tsx";
import { LifeLine } from "../parts/life-line.tsx";
import { Tree } from "../parts/tree.tsx";
import { addressOf } from "../pure/address.ts";
import { hasEnded } from "../pure/life.ts";
import type { Task as TaskAnswer, TaskResult } from "../pure/types.ts";
import { actOnTasks, createTask } from "../task-actions.tsx";
import { TaskLog } from "./task-log.tsx";

interface Both {
  readonly task: TaskAnswer;
  readonly result: TaskResult | null;
}

/** What an event says of a task that is shown already. */
type News = Pick<TaskAnswer, "state" | "attempts" | "progress" | "progressText">;

/** Polling interval. Events report every change, but a node of an old release sends no events. */
const everyMs = 5_000;

export function Task({ name: id }: { readonly name: string }) {
  const [news, setNews] = useState<News | null>(null);
  const { data, error, reload } = useLive<Both>(
    async (signal) => {
      // GET of the task alone has its attempts and its progress
      const [both, task] = await Promise.all([
        call<Both>(`tasks/${pathOf(id)}/result`, { signal }),
        call<TaskAnswer>(`tasks/${pathOf(id)}`, { signal }),
      ]);
      return { ...both, task };
    },
    id,
    everyMs,
  );
  const isRunning = data !== null && !hasEnded(data.task.state);
  useEvents(isRunning ? `tasks/${pathOf(id)}/events` : null, (name, told) => {
    const now = told as News;
    setNews(now);
    const isOther = now.state !== data?.task.state || now.attempts !== data?.task.attempts;
    if (name === "gone" || isOther) reload();
  });
  const up = ["Tasks", addressOf(["tasks"])] as const;
  if (data === null) {
    return (
      <>
        <PageHead title="Task" up={up} />
        <Waiting error={error} />
      </>
    );
  }
  const { result } = data;
  const task = news?.state === data.task.state ? { ...data.task, ...news } : data.task;
  const { command, state } = task;
  return (
    <>
      <PageHead
        title={`Task ${id.slice(-8)}`}
        up={
          link.value === null
            ? [`Tasks of ${command}`, addressOf(["tasks"], { queue: command })]
            : undefined
        }
        about={<Summary task={task} />}
      >
        {link.value === null && <Actions task={task} reload={reload} />}
      </PageHead>
      {task.error && (
        <section class="verdict" data-kind={hasEnded(state) ? "problem" : "notice"}>
          <pre class="error-text">{task.error}</pre>
        </section>
      )}
      {task.progress !== undefined && !hasEnded(state) && <Progress task={task} />}
      <Panel title="Life">
        <LifeLine task={task} />
      </Panel>
      <div class="columns">
        <Panel title="Payload">
          <Value value={task.payload} base64={task.payloadBase64} />
        </Panel>
        {result !== null && (state === "completed" || result.result !== undefined) && (
          <Panel title="Result">
            <Value value={result.result} base64={result.resultBase64} />
          </Panel>
        )}
      </div>
      <TaskLog id={id} isRunning={!hasEnded(state)} />
      <Panel title="Details">
        <Details task={task} />
      </Panel>
    </>
  );
}

function Summary({ task }: { readonly task: TaskAnswer }) {
  return (
    <span class="with-marks">
      <State of={task.state} />
      <span>
        <QueueLink name={task.command} />
      </span>
      <span>{`${task.attempts} of ${task.maxAttempts} attempts`}</span>
      {task.waitsFor && (
        <span class="mark">
          waits for <a href={addressOf(["limits"])}>{task.waitsFor}</a>
        </span>
      )}
    </span>
  );
}

function Actions({ task, reload }: { readonly task: TaskAnswer; readonly reload: () => void }) {
  const isOver = hasEnded(task.state);
  const canRedrive = may("admin") && isOver && task.state !== "completed";
  const { command, payload, priority, maxAttempts, tags, key } = task;
  const copy = () => createTask({ command, payload, priority, maxAttempts, tags, key });
  return (
    <>
      {may("admin") && isOver && (
        <button type="button" class="button" onClick={() => actOnTasks("purge", [task], reload)}>
          Delete
        </button>
      )}
      {may("producer") && !isOver && (
        <button type="button" class="button" onClick={() => actOnTasks("cancel", [task], reload)}>
          Cancel task
        </button>
      )}
      <button type="button" class="button" onClick={() => share(task.id)}>
        Share
      </button>
      {may("producer") && task.payloadBase64 === undefined && (
        <button type="button" class="button" onClick={copy}>
          Edit and run a copy
        </button>
      )}
      {may("admin") && !isOver && (
        <button type="button" class="button" onClick={() => changeOrder([task], reload)}>
          Priority and time
        </button>
      )}
      {canRedrive && (
        <button
          type="button"
          class="button main"
          onClick={() => actOnTasks("redrive", [task], reload)}
        >
          Run again
        </button>
      )}
    </>
  );
}

/** A read-only view of the one task for somebody without a token. */
function share(id: string): void {
  ask({
    title: "Share this task",
    text: "Whoever has the link sees this task, its payload, result and log, and nothing else.",
    action: "Copy the link",
    fields: (
      <label class="field">
        Until it ends
        <select name="seconds">
          <option value="600">10 minutes</option>
          <option value="3600">1 hour</option>
        </select>
      </label>
    ),
    run: async (form) => {
      const seconds = Number(form.get("seconds"));
      const made = await act<{ link: string }>(`tasks/${pathOf(id)}/link`, { seconds });
      const page = location.href.replace(/#.*$/su, "");
      await navigator.clipboard.writeText(
        `${page}${addressOf(["tasks", id], { link: made.link })}`,
      );
      return "The link is copied";
    },
  });
}

function Progress({ task }: { readonly task: TaskAnswer }) {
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
        <p class="soft">No JSON. Its bytes in base64:</p>
        <pre class="tree">{base64}</pre>
      </>
    );
  }
  if (value === undefined) return <p class="soft">None.</p>;
  return <Tree value={value} />;
}

function Details({ task }: { readonly task: TaskAnswer }) {
  const { workflow, schedule, traceParent } = task;
  return (
    <Facts
      of={[
        ["Id", <code key="id">{task.id}</code>],
        ["Priority", String(task.priority)],
        ["Worker", task.workerId],
        [
          "Lease ends",
          task.state === "leased" ? task.leaseUntil && <Time at={task.leaseUntil} /> : null,
        ],
        ["Tags", task.tags?.join(", ")],
        ["Key", task.key],
        [
          "Workflow",
          workflow && (
            <a href={addressOf(["workflows", workflow])}>{`${workflow}, ${task.step}`}</a>
          ),
        ],
        ["Schedule", schedule && <a href={addressOf(["schedules", schedule])}>{schedule}</a>],
        ["Webhook", task.webhook && <WebhookCalls task={task} />],
        ["Trace", traceParent && <code>{traceParent}</code>],
      ]}
    />
  );
}

/** Each call is a task of its own, with the tag of this one's id. */
function WebhookCalls({ task }: { readonly task: TaskAnswer }) {
  if (!may("admin")) return <>{task.webhook}</>;
  const calls = addressOf(["webhooks"], { task: task.id });
  return (
    <>
      {task.webhook} <a href={calls}>Calls</a>
    </>
  );
}
