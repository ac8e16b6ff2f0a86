/**
 * The peer of `bench/steps.ts`: DBOS, which runs in this process and stores each step in PostgreSQL.
 * Workflows are started directly, because a DBOS queue would add polling and further transactions.
 * On two cores, its default pool of 10 connections was faster than one of 50.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DBOS } from "@dbos-inc/dbos-sdk";
import { postgresVersion, startPostgresServer } from "./peers/postgres-server.ts";

export interface DbosRun {
  /** Folder for the data directory, on a real disk. */
  readonly folder: string;
  /** Sequential steps per workflow. */
  readonly steps: number;
  /** Workflows that run at the same time. On two cores, 32 are as fast as 100. */
  readonly concurrency: number;
  /** How long new workflows are started, after a warm-up of a quarter of this time. */
  readonly seconds: number;
}

export interface DbosMeasurement {
  /** The versions of DBOS and PostgreSQL. */
  readonly version: string;
  readonly stepsPerSecond: number;
}

const workflow = DBOS.registerWorkflow(
  async (steps: number) => {
    let sum = 0;
    for (let i = 0; i < steps; i++) sum += await DBOS.runStep(async () => 1, { name: `step ${i}` });
    return sum;
  },
  { name: "steps" },
);

/** Measures one run, on a new server. @throws PeerMissingError if PostgreSQL is not installed */
export async function measureDbos(run: DbosRun): Promise<DbosMeasurement> {
  const version = `DBOS ${dbosVersion()} on ${postgresVersion()}`;
  const server = await startPostgresServer(run.folder);
  try {
    DBOS.setConfig({
      name: "bench",
      systemDatabaseUrl: `${server.url}/dbos`,
      logLevel: "error",
    });
    await DBOS.launch();
    await stepRate(run, run.seconds / 4);
    const stepsPerSecond = await stepRate(run, run.seconds);
    const [last] = await DBOS.listWorkflows({ limit: 1, sortDesc: true });
    const stored = await DBOS.listWorkflowSteps(last?.workflowID ?? "");
    assert.equal(stored?.length, run.steps, "DBOS must have stored every step");
    return { version, stepsPerSecond };
  } finally {
    await DBOS.shutdown();
    await server.stop();
  }
}

/** Starts workflows for this long, waits for them, and returns the steps per second. */
async function stepRate({ steps, concurrency }: DbosRun, seconds: number): Promise<number> {
  const startMs = performance.now();
  let total = 0;
  const runWorkflows = async () => {
    while (performance.now() - startMs < seconds * 1000) {
      const count = await workflow(steps);
      total += count;
    }
  };
  await Promise.all(Array.from({ length: concurrency }, runWorkflows));
  return (total * 1000) / (performance.now() - startMs);
}

function dbosVersion(): string {
  const file = new URL("node_modules/@dbos-inc/dbos-sdk/package.json", import.meta.url);
  return (JSON.parse(readFileSync(file, "utf8")) as { readonly version: string }).version;
}
