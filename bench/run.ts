/**
 * `npm -C bench start`: starts a node, runs a load generator in another process, verifies that no task
 * was lost or completed twice, prints the results and saves them as JSON (bench/README.md).
 *
 * Exits with code 1 if a run was invalid. A missed target is reported but is not an error.
 */
import { buildLoad } from "./load-build.ts";
import { describeMachine } from "./measure/machine.ts";
import { type BenchOptions, parseOptions, type ScenarioName, usage } from "./options.ts";
import { formatMachine, formatMeasurement, writeResults } from "./report.ts";
import { backlog } from "./scenarios/backlog.ts";
import { crowd } from "./scenarios/crowd.ts";
import { cycle, single } from "./scenarios/cycle.ts";
import { flood } from "./scenarios/flood.ts";
import { http } from "./scenarios/http.ts";
import { idle } from "./scenarios/idle.ts";
import { keys } from "./scenarios/keys.ts";
import { latency } from "./scenarios/latency.ts";
import { ordered } from "./scenarios/ordered.ts";
import { plain } from "./scenarios/plain.ts";
import { queues } from "./scenarios/queues.ts";
import { retention } from "./scenarios/retention.ts";
import type { Scenario } from "./scenarios/scenario.ts";
import { schedulesDue } from "./scenarios/schedules.ts";
import { shards } from "./scenarios/shards.ts";
import { steady } from "./scenarios/steady.ts";
import { tls } from "./scenarios/tls.ts";

const scenarios: Readonly<Record<Exclude<ScenarioName, "plain">, Scenario>> = {
  cycle,
  single,
  http,
  latency,
  backlog,
  retention,
  idle,
  crowd,
  flood,
  queues,
  schedules: schedulesDue,
  keys,
  ordered,
  shards,
  steady,
  tls,
};

async function bench(options: BenchOptions): Promise<void> {
  buildLoad();
  const machine = describeMachine(options.folder);
  console.log(formatMachine(machine));
  const measurements: object[] = [];
  for (const name of options.scenarios) {
    if (name === "plain") {
      measurements.push(...(await plain({ options, machine })));
      continue;
    }
    for await (const measurement of scenarios[name]({ options, machine })) {
      measurements.push(measurement);
      for (const line of formatMeasurement(measurement)) console.log(line);
      if (measurement.problems.length > 0) process.exitCode = 1;
    }
  }
  console.log(`saved to ${writeResults(options.name, machine, measurements)}`);
}

async function main(): Promise<void> {
  let options: BenchOptions;
  try {
    options = parseOptions(process.argv.slice(2));
  } catch (error) {
    console.error(`${error instanceof Error ? error.message : String(error)}\n${usage}`);
    process.exitCode = 64;
    return;
  }
  await bench(options);
}

await main();
