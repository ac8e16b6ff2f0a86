/** `recover` on the data directory that a standalone node has written. */
import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import { createStorageEngine } from "../../../../src/engine/storage/default-engine.ts";
import { createNodeFiles } from "../../../../src/engine/storage/node-files.ts";
import { type Config, parseConfig } from "../../../../src/server/config/config.ts";
import { createSystemFiles } from "../../../../src/server/config/system-files.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { QueueNode } from "../../../../src/server/node/node.ts";
import { createSystemHost } from "../../../../src/server/node/system-host.ts";
import { recoverDirectory } from "../../../../src/server/ops/recover/recover.ts";
import { freePorts, makeDirectory, portsEnv } from "../../../integration/process.ts";
import { quietLogger } from "../../engine/transport/tcp-environment.ts";

const scratch = makeDirectory();
after(() => scratch.remove());

async function configOf(path: string): Promise<Config> {
  const env = { ...portsEnv(await freePorts()), QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true" };
  return parseConfig({ argv: [], env, files: createSystemFiles() }).config;
}

/** Runs a node in this process, with a fixed wall clock, until it has stored a task. */
async function createTask(config: Config, time: string): Promise<void> {
  const effects = {
    clock: { monotonicMs: createClock().monotonicMs, wallMs: () => Date.parse(time) },
    timers: createTimers(),
    random: createRandom(),
    logger: quietLogger,
    metrics: createMetrics(),
    configFiles: createSystemFiles(),
  };
  const node = new QueueNode(config, effects, createSystemHost());
  try {
    await node.start();
    const url = `http://127.0.0.1:${config.http.port}`;
    while (!(await fetch(`${url}/readyz`)).ok) await new Promise(setImmediate);
    const response = await fetch(`${url}/v1/tasks`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ queue: "mail", payload: 1 }),
    });
    assert.ok(response.ok, await response.text());
  } finally {
    await node.stop();
  }
}

async function recover(config: Config) {
  const lines: string[] = [];
  const files = createNodeFiles();
  const deps = {
    files,
    engine: createStorageEngine(files),
    registry: moduleRegistry,
    random: createRandom(),
    clock: createClock(),
    print: (line: string) => void lines.push(line),
  };
  const choice = { acceptLoss: true, forceNewCluster: false, yes: true };
  return { outcome: await recoverDirectory(deps, config, choice), text: lines.join("\n") };
}

test("recover completes a run that was interrupted after it had repaired the damage", async () => {
  const path = join(scratch.path, "interrupted");
  const config = await configOf(path);
  await createTask(config, "2026-01-01T00:00:00Z");
  writeFileSync(join(path, "recovering"), "");
  assert.equal((await recover(config)).outcome, "done");
  assert.equal((await recover(config)).outcome, "nothing");
});

test("recover reports the wall time of the last write after the clock was set back", async () => {
  const path = join(scratch.path, "set-back");
  const config = await configOf(path);
  await createTask(config, "2026-01-01T00:00:00Z");
  await createTask(config, "2021-03-04T12:00:00Z");
  const expected = /^shard 0: .*written at 2021-03-04/m;
  writeFileSync(join(path, "recovering"), "");
  assert.match((await recover(config)).text, expected);
  rmSync(join(path, "shard-0", "db-1", "CURRENT"));
  assert.match((await recover(config)).text, expected);
});
