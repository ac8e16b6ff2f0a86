/**
 * Tests deploy/prometheus with a running node: the alert rules with their cases, the configuration and
 * the Grafana board.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { parse } from "yaml";
import {
  type Client,
  createClient,
  createLeaderElector,
  createOwner,
  type LeaderElector,
  type Owner,
} from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { program, requires } from "../prerequisites.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";
import { board, filledIn, folder, Prometheus, panels, promtool } from "./prometheus.ts";

const directory = makeDirectory();
const needsPrometheus = requires(program("prometheus"), program("promtool"));
const namePattern = /quorumq_[a-z0-9_]+/g;
let server: Server;
/** A member of a group and a candidate, for the metrics of both. */
let applications: readonly (Owner | LeaderElector)[];
let shown: string;

const metricNames = (text: string) =>
  new Set([...text.matchAll(namePattern)].map(([name]) => name));

before(async () => {
  server = await startServer(join(directory.path, "data"));
  const endpoints = server.url;
  applications = [
    createOwner({ endpoints, group: "parts", resources: ["part-1"], onAcquire: () => undefined }),
    createLeaderElector({ endpoints, lock: "jobs" }),
  ];
  await Promise.all(applications.map((one) => one.start()));
  await work();
  shown = await (await fetch(`${server.url}/metrics`)).text();
});
after(async () => {
  await Promise.all(applications.map((one) => one.stop()));
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Leaves a task with a worker. */
async function hold(producer: Client): Promise<void> {
  await producer.tasks.enqueue("held", 1);
  const response = await fetch(`${server.url}/v1/tasks/claim`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queues: ["held"], leaseSeconds: 600 }),
  });
  assert.equal(response.status, 200);
}

/** Runs an operation of every kind, leaves one task ready, and bids for an election over HTTP. */
async function work(): Promise<void> {
  const connect = { grpc: `127.0.0.1:${server.ports.grpc}` };
  const producer = createClient(connect);
  let isDone = (): void => undefined;
  const done = new Promise<void>((resolve) => {
    isDone = resolve;
  });
  const worker = createClient(connect).createWorker({
    queues: ["work"],
    concurrency: 1,
    handler: async (task) => {
      if (task.json() === "last") isDone();
    },
  });
  await worker.start();
  await producer.tasks.enqueueMany(
    [1, 2, 3, "last"].map((payload) => ({ queue: "work", payload })),
  );
  await done;
  await worker.stop();
  await producer.tasks.enqueue("ready", 1);
  await hold(producer);
  await producer.close();
  const bids = { elections: [{ election: "work", candidate: "one" }] };
  const reply = await fetch(`${server.url}/v1/elections/campaign`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(bids),
  });
  assert.equal(reply.status, 200);
  await httpClient(server.url).limits.set("api", { concurrency: 5 });
}

interface AlertCases {
  readonly tests: readonly {
    readonly alert_rule_test: readonly {
      readonly alertname: string;
      readonly exp_alerts?: readonly unknown[];
    }[];
  }[];
}

describe("alert rules", () => {
  const { groups } = parse(readFileSync(join(folder, "alerts.yaml"), "utf8")) as {
    readonly groups: readonly { readonly rules: readonly { readonly alert: string }[] }[];
  };
  const alerts = groups.flatMap(({ rules }) => rules.map(({ alert }) => alert));

  test("each have a case in which they fire and one in which they do not", () => {
    const { tests } = parse(readFileSync(join(folder, "alerts-test.yaml"), "utf8")) as AlertCases;
    const cases = tests.flatMap((one) => one.alert_rule_test);
    const namesOf = (fires: boolean) =>
      new Set(
        cases
          .filter(({ exp_alerts: expected = [] }) => expected.length > 0 === fires)
          .map(({ alertname }) => alertname),
      );
    assert.deepEqual([...namesOf(true)].sort(), [...alerts].sort());
    assert.deepEqual([...namesOf(false)].sort(), [...alerts].sort());
  });

  test("pass their test cases", needsPrometheus, () => {
    const { ok, output } = promtool("test", "rules", "alerts-test.yaml");
    assert.ok(ok, output);
  });

  test("are accepted by Prometheus, as is the configuration", needsPrometheus, () => {
    const { ok, output } = promtool("check", "config", "prometheus.yaml");
    assert.ok(ok, output);
    assert.match(output, new RegExp(`${alerts.length} rules found`));
  });
});

describe("the Grafana board", () => {
  test("works with Grafana 10 and later, and no panels overlap", () => {
    assert.ok(board.schemaVersion >= 36 && board.schemaVersion <= 38);
    const ids = board.panels.map(({ id }) => id);
    assert.equal(new Set(ids).size, ids.length);
    const taken = new Set<string>();
    for (const { title, gridPos } of board.panels) {
      const { x, y, w, h } = gridPos;
      assert.ok(x >= 0 && x + w <= 24, title);
      for (let i = x; i < x + w; i++) {
        for (let j = y; j < y + h; j++) {
          assert.ok(!taken.has(`${i},${j}`), `${title} overlaps another panel`);
          taken.add(`${i},${j}`);
        }
      }
    }
  });

  test("describes every panel and its unit", () => {
    for (const { title, description = "", fieldConfig, targets = [] } of panels) {
      assert.ok(description.length > 10, title);
      assert.ok(fieldConfig?.defaults.unit, title);
      assert.ok(targets.length > 0, title);
    }
  });

  test("uses only metrics that a node exports, and all of them", () => {
    const asked = metricNames(JSON.stringify(board));
    for (const name of asked) assert.match(shown, new RegExp(`^${name}[ {]`, "m"));
    const families = [...shown.matchAll(/^# TYPE (\S+)/gm)].map((match) => match[1] ?? "");
    assert.ok(families.length > 20);
    const isAsked = (family: string) => [...asked].some((name) => name.startsWith(family));
    assert.deepEqual(
      families.filter((family) => !isAsked(family)),
      [],
    );
  });

  test("names only existing alerts", () => {
    const rules = readFileSync(join(folder, "alerts.yaml"), "utf8");
    for (const [name] of JSON.stringify(board).matchAll(/QuorumQ[A-Z]\w+/g)) {
      assert.match(rules, new RegExp(`alert: ${name}$`, "m"));
    }
  });
});

describe("a Prometheus that scrapes a node", needsPrometheus, () => {
  let prometheus: Prometheus;

  before(async () => {
    const target = `127.0.0.1:${server.ports.metrics}`;
    prometheus = await Prometheus.start(join(directory.path, "prometheus"), target);
    // repeats the work, so that rates have a value
    await prometheus.until(
      "a scrape",
      async () => (await prometheus.query("up == 1")).length === 1,
    );
    await work();
  });
  after(() => prometheus.stop());

  test("has a value for every expression of the board", async () => {
    for (const { title, targets = [] } of panels) {
      for (const { expr, refId } of targets) {
        const query = filledIn(expr);
        assert.doesNotMatch(query, /\$/, `${title}: an unknown variable`);
        const hasValues = async () => (await prometheus.query(query)).length > 0;
        await prometheus.get("query", { query }); // an invalid query reports its reason
        await prometheus.until(`${title} ${refId}: ${query}`, hasValues);
      }
    }
  });

  test("evaluates every alert, and none fires", async () => {
    interface Rule {
      readonly name: string;
      readonly health: string;
      readonly state: string;
      readonly lastError?: string;
    }
    const rulesNow = async () => {
      const { groups } = (await prometheus.get("rules")) as {
        readonly groups: readonly { readonly rules: readonly Rule[] }[];
      };
      return groups.flatMap(({ rules }) => rules);
    };
    await prometheus.until("the evaluation", async () =>
      (await rulesNow()).every(({ health }) => health !== "unknown"),
    );
    const rules = await rulesNow();
    assert.ok(rules.length > 8);
    assert.deepEqual(
      rules.filter(({ health }) => health !== "ok").map(({ name, lastError }) => [name, lastError]),
      [],
    );
    assert.deepEqual(
      rules.filter(({ state }) => state === "firing").map(({ name }) => name),
      [],
    );
  });

  test("finds no problem in the node's exposition", async () => {
    const { activeTargets } = (await prometheus.get("targets")) as {
      readonly activeTargets: readonly { readonly lastError: string; readonly health: string }[];
    };
    assert.deepEqual(
      activeTargets.map(({ health, lastError }) => [health, lastError]),
      [["up", ""]],
    );
  });
});
