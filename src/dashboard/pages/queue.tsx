/** The page of one queue: counts, times, charts, tasks, workers, definition and settings. */
import { useEffect } from "preact/hooks";
import { hasRole, pathOf } from "../api.ts";
import {
  Button,
  Facts,
  LoadingPage,
  PageHead,
  Panel,
  RelativeTime,
  stateWord,
  Words,
} from "../parts/basic.tsx";
import { BlockedKeys } from "../parts/blocked-keys.tsx";
import { Charts } from "../parts/chart.tsx";
import { LatestErrors } from "../parts/latest-errors.tsx";
import { QueueMarks } from "../parts/queue-marks.tsx";
import { usePath } from "../polling.ts";
import type { FieldValues, FormField } from "../pure/form.ts";
import { count, span } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { countedTaskStates, type QueueJson as QueueData } from "../pure/types.ts";
import { closeQueue, pauseQueue, purgeQueue, resumeQueue, retryQueue } from "../queue-actions.tsx";
import { editSettings, settingText, shownSettings } from "../queue-settings.tsx";
import { listedQueue, loadPast, samples } from "../summary.ts";
import { createTask } from "../task-actions.tsx";
import { QueueDefinition } from "./queue-definition.tsx";
import { NewestTasks } from "./tasks.tsx";
import { QueueWorkers } from "./workers.tsx";

/** Settings rarely change, so they are polled slowly. */
const settingsMs = 10_000;

export function QueueDetailPage({ name }: { readonly name: string }) {
  const path = `queues/${pathOf(name)}`;
  // Use the shared queue list, unless it is too long to be current.
  const listed = listedQueue(name);
  const own = usePath<QueueData>(listed === null ? `${path}/stats` : null);
  const { data: settings, ...settingsPoll } = usePath<FieldValues>(path, settingsMs);
  useEffect(() => void loadPast(name), [name]);
  const queue = listed ?? own.data;
  const up = ["Queues", routeHref(["queues"])] as const;
  if (queue === null || settings === null) {
    return <LoadingPage title={name} up={up} error={own.error ?? settingsPoll.error} />;
  }
  const after = (done: unknown): void => void Promise.resolve(done).then(own.reload);
  const toggle = () => after(queue.paused ? resumeQueue(name) : pauseQueue(name));
  const history = samples.of(`q ${name}`);
  return (
    <>
      <PageHead title={name} up={up} about={<QueueMarks queue={queue} />}>
        <a class="button" href={routeHref(["tasks"], { queue: name })}>
          All tasks
        </a>
        {hasRole("producer") && (
          <Button onClick={() => createTask({ queue: name })}>New task</Button>
        )}
        <Button onClick={() => after(closeQueue(name, queue.closed))}>
          {queue.closed ? "Accept new tasks" : "Reject new tasks"}
        </Button>
        <button type="button" class={`button ${queue.paused ? "main" : ""}`} onClick={toggle}>
          {queue.paused ? "Resume" : "Pause"}
        </button>
      </PageHead>
      <Counts queue={queue} />
      <Times queue={queue} />
      <LatestErrors queue={name} counts={queue} />
      <Charts history={history} />
      {settings["ordered"] === true && <BlockedKeys queue={name} />}
      <NewestTasks queue={name} />
      <QueueWorkers queue={name} />
      <QueueDefinition
        queue={name}
        version={JSON.stringify(settings)}
        onChange={settingsPoll.reload}
      />
      <Settings name={name} settings={settings} onChange={settingsPoll.reload} />
    </>
  );
}

function Counts({ queue }: { readonly queue: QueueData }) {
  const { queue: name, oldestReadyAgeMs: ageMs } = queue;
  return (
    <div class="tiles">
      {countedTaskStates.map((state) => (
        <div key={state} class="tile" data-state={state}>
          <a href={routeHref(["tasks"], { queue: name, state })}>
            <span>{stateWord(state)}</span>
            <b>{count(queue[state])}</b>
            {state === "ready" && ageMs > 0 && <small>{`oldest ${span(ageMs)}`}</small>}
          </a>
          {state === "failed" && queue[state] > 0 && (
            <p>
              <Button variant="link" onClick={() => retryQueue(name, queue[state])}>
                Retry
              </Button>
              <Button variant="link" onClick={() => purgeQueue(name, state, queue[state])}>
                Delete
              </Button>
            </p>
          )}
          {state === "ready" && queue[state] > 0 && (
            <p>
              <Button variant="link" onClick={() => purgeQueue(name, state, queue[state])}>
                Delete all
              </Button>
            </p>
          )}
        </div>
      ))}
      {queue.breakerOpenUntil && (
        <div class="tile" data-state="failed">
          <span>Breaker open until</span>
          <b>
            <RelativeTime at={queue.breakerOpenUntil} />
          </b>
          <small>then one task is tried</small>
        </div>
      )}
    </div>
  );
}

function Times({ queue }: { readonly queue: QueueData }) {
  const text = (ms: number | undefined) => (ms === undefined ? "–" : span(ms));
  return (
    <Panel title="Times" side={<span class="soft">Mean of about ten minutes</span>}>
      <Facts
        of={[
          ["Waiting time", text(queue.meanWaitingMs)],
          ["Duration", text(queue.meanDurationMs)],
        ]}
      />
    </Panel>
  );
}

function Settings(props: {
  readonly name: string;
  readonly settings: FieldValues;
  readonly onChange: () => void;
}) {
  const { name, settings, onChange } = props;
  const edit = (
    <Button variant="link" onClick={() => editSettings(name, onChange)}>
      Change
    </Button>
  );
  const warnings = (settings["warnings"] ?? []) as readonly string[];
  const set = shownSettings.filter((field) => settings[field.name] !== undefined);
  const shown = (field: FormField) => {
    const text = <Words of={settingText(field, settings[field.name])} />;
    return field.name === "limits" ? <a href={routeHref(["limits"])}>{text}</a> : text;
  };
  return (
    <Panel title="Settings" side={edit}>
      {warnings.map((text) => (
        <p key={text} role="status">
          Warning: {text}
        </p>
      ))}
      {set.length === 0 ? (
        <p class="soft">This queue uses the server's defaults for attempts, leases and delays.</p>
      ) : (
        <Facts of={set.map((field) => [field.label, shown(field)])} />
      )}
    </Panel>
  );
}
