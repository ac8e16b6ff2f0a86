/** The overview page: health status, then activity. */
import { CircleCheck, OctagonAlert, TriangleAlert } from "lucide-preact";
import { hasRole } from "../api.ts";
import { taskRoles } from "../menu.ts";
import {
  Button,
  EmptyState,
  LoadingPage,
  PageHead,
  Panel,
  QueueLink,
  Words,
} from "../parts/basic.tsx";
import { Charts } from "../parts/chart.tsx";
import { LatestErrors } from "../parts/latest-errors.tsx";
import { QueueMarks } from "../parts/queue-marks.tsx";
import { QueueSpark } from "../parts/queue-spark.tsx";
import { Spark } from "../parts/spark.tsx";
import { count, plural, rate, span } from "../pure/format.ts";
import type { HealthIssue } from "../pure/health.ts";
import { routeHref } from "../pure/route.ts";
import { type Sample, sampleIndex } from "../pure/samples.ts";
import type { ClusterNodeJson, FailingQueueJson, QueueJson } from "../pure/types.ts";
import { healthIssues, pollError, type Summary, samples, summary } from "../summary.ts";
import { createTask } from "../task-actions.tsx";

/** Number of queues in the "busiest" list. */
const busiest = 8;

export function OverviewPage() {
  const current = summary.value;
  if (current === null) {
    return <LoadingPage title="Overview" error={pollError.value} />;
  }
  const isNew = current.queues === 0;
  return (
    <>
      <PageHead title="Overview">
        {hasRole("producer") && <Button onClick={() => createTask()}>New task</Button>}
      </PageHead>
      <HealthStatus current={current} healthIssues={healthIssues.value} />
      {hasRole("admin") && (isNew ? <FirstSteps /> : <Numbers current={current} />)}
      {!hasRole("admin") && taskRoles.some(hasRole) && <LatestErrors />}
      {(!hasRole("admin") || isNew) && <Nodes nodes={current.nodes} />}
    </>
  );
}

function HealthStatus(props: {
  readonly current: Summary;
  readonly healthIssues: readonly HealthIssue[];
}) {
  const { current, healthIssues: found } = props;
  const problems = found.filter(({ kind }) => kind === "problem");
  const kind = problems.length > 0 ? "problem" : found.length > 0 ? "notice" : "well";
  const Icon = { problem: OctagonAlert, notice: TriangleAlert, well: CircleCheck }[kind];
  const titles = {
    well: "All is well",
    notice: `Running well, with ${plural(found.length, "thing")} to look at`,
    problem: `${plural(problems.length, "problem")} ${problems.length === 1 ? "needs" : "need"} you`,
  };
  const unreachable = current.nodes.filter(({ reachable }) => !reachable).length;
  const nodes =
    unreachable === 0
      ? plural(current.nodes.length, "node")
      : `${unreachable} of ${current.nodes.length} nodes unreachable`;
  const queues = hasRole("admin") ? `, ${plural(current.queues, "queue")}` : "";
  return (
    <section class="verdict" data-kind={kind} aria-label="Health">
      <header>
        <Icon size={30} aria-hidden="true" />
        <div>
          <h2>{titles[kind]}</h2>
          <p>{`${nodes}${queues}`}</p>
        </div>
      </header>
      {found.length > 0 && (
        <ul>
          {found.map(({ title, why, next, kind: one }) => (
            <li key={title} data-kind={one}>
              <strong>
                <Words of={title} />
              </strong>
              <span>
                <Words of={why} />
              </span>
              {next && (
                <a href={next.href}>
                  <Words of={next.text} />
                </a>
              )}
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}

/** Formats a duration with its largest unit only. */
const shortSpan = (ms: number): string => span(ms).split(" ").slice(0, 2).join(" ");

const queues = routeHref(["queues"]);
const tasksOf = (state: string): string => routeHref(["tasks"], { state });

/** Each tile links to what it counts. */
const tiles = [
  { title: "Coming in", value: "createdPerSecond", color: "--ready", write: rate, href: queues },
  {
    title: "Completing",
    value: "completedPerSecond",
    color: "--completed",
    write: rate,
    href: queues,
  },
  { title: "Ready", value: "ready", color: "--ready", write: count, href: tasksOf("ready") },
  { title: "Running", value: "leased", color: "--leased", write: count, href: tasksOf("leased") },
  {
    title: "Oldest wait",
    value: "oldestReadyAgeMs",
    color: "--delayed",
    write: shortSpan,
    href: queues,
  },
  {
    title: "Completed",
    value: "completed",
    color: "--completed",
    write: count,
    href: tasksOf("completed"),
  },
  { title: "Failed", value: "failed", color: "--failed", write: count, href: tasksOf("failed") },
] as const;

function Numbers({ current }: { readonly current: Summary }) {
  const history = samples.of("");
  return (
    <>
      <Tiles history={history} oldest={current.oldest?.queue} />
      <LatestErrors counts={current} />
      <Charts history={history} />
      <div class="columns wide-first">
        <Busiest queues={current.list} />
        <div>
          <MostFailures failing={current.failing} />
          <Nodes nodes={current.nodes} />
        </div>
      </div>
    </>
  );
}

function Tiles(props: {
  readonly history: readonly Sample[];
  /** The queue with the oldest ready task. */
  readonly oldest: string | undefined;
}) {
  const { history, oldest } = props;
  const last = history.at(-1)?.values ?? [];
  return (
    <div class="tiles">
      {tiles.map(({ title, value, color, write, href }) => {
        const isOldest = value === "oldestReadyAgeMs" && oldest !== undefined;
        return (
          <a
            key={title}
            class="tile"
            href={isOldest ? routeHref(["queues", oldest]) : href}
            title={isOldest ? `In ${oldest}` : undefined}
          >
            <span>{isOldest ? `Oldest in ${oldest}` : title}</span>
            <b>
              {write(last[sampleIndex(value)] ?? 0)}
              {write === rate && <small>/s</small>}
            </b>
            <Spark samples={history} value={value} color={color} />
          </a>
        );
      })}
    </div>
  );
}

function Busiest({ queues }: { readonly queues: readonly QueueJson[] }) {
  const weight = (queue: QueueJson) =>
    queue.createdPerSecond + queue.settledPerSecond + queue.leased + queue.ready / 1_000;
  const shown = [...queues].sort((a, b) => weight(b) - weight(a)).slice(0, busiest);
  const all = <a href={routeHref(["queues"])}>{`All ${count(queues.length)}`}</a>;
  return (
    <Panel title="Busiest queues" side={all}>
      <ul class="rows">
        {shown.map((queue) => (
          <li key={queue.queue}>
            <QueueLink name={queue.queue} />
            <QueueMarks queue={queue} />
            <span class="soft number">{waitingText(queue)}</span>
            <QueueSpark queue={queue} />
            <span class="number">{`${rate(queue.completedPerSecond)}/s`}</span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

function MostFailures({ failing }: { readonly failing: readonly FailingQueueJson[] }) {
  if (failing.length === 0) return null;
  return (
    <Panel title="Most failures">
      <ul class="rows">
        {failing.slice(0, 5).map(({ queue, failedPerMinute }) => (
          <li key={queue}>
            <QueueLink name={queue} />
            <a
              class="number"
              href={routeHref(["errors"], { queue })}
            >{`${rate(failedPerMinute)} a minute`}</a>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

function waitingText({ ready }: QueueJson): string {
  return ready === 0 ? "" : `${count(ready)} ready`;
}

function Nodes({ nodes }: { readonly nodes: readonly ClusterNodeJson[] }) {
  const all = <a href={routeHref(["cluster"])}>Cluster</a>;
  return (
    <Panel title="Nodes" side={all}>
      <ul class="rows nodes">
        {nodes.map((node) => (
          <li key={node.id}>
            <span class="dot" data-kind={node.reachable ? "well" : "problem"} />
            <span class="strong">{node.id}</span>
            <span class="soft">
              {node.reachable ? (node.isLeader ? "leader" : "follower") : "does not respond"}
            </span>
            <span class="soft number">{node.version}</span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

const firstTask = `curl -X POST ${new URL("v1/tasks", location.href)} \\
  -H 'content-type: application/json' \\
  -d '{"queue": "mail", "payload": {"to": "ada@example.org"}}'`;

function FirstSteps() {
  return (
    <Panel class="first">
      <EmptyState icon={CircleCheck} title="Ready for the first task">
        <p>A queue is created with its first task. Create one here, or from a shell:</p>
        <pre>{firstTask}</pre>
        <Button variant="main" onClick={() => createTask()}>
          New task
        </Button>
      </EmptyState>
    </Panel>
  );
}
