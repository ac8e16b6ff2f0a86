/**
 * Opens, reads and recovers data directories of earlier versions (test/fixtures/stores). The
 * results must match those of the version that wrote them. The wall clock is set to the fixture's
 * time, so that leases have not expired.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chmodSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { type Config, parseConfig } from "../../../src/config/config.ts";
import { createSystemFiles } from "../../../src/config/system-files.ts";
import { moduleRegistry } from "../../../src/node/features.ts";
import { QueueNode } from "../../../src/node/node.ts";
import { createSystemHost } from "../../../src/node/system-host.ts";
import { restoreDirectory } from "../../../src/ops/backup/restore.ts";
import { readDataDirectory } from "../../../src/ops/backup/restore-command.ts";
import { recoverDirectory } from "../../../src/ops/recover/recover.ts";
import { createMetrics } from "../../../src/platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../../../src/platform/system.ts";
import { createStorageEngine } from "../../../src/storage/default-engine.ts";
import { createNodeFiles } from "../../../src/storage/node-files.ts";
import { contentOf, rowKinds, tailKinds } from "../../fixtures/stores/content.ts";
import { fetchState, tokensYaml } from "../../fixtures/stores/scenario.ts";
import { freePort, freePorts, makeDirectory, portsEnv } from "../../integration/process.ts";

const folder = fileURLToPath(new URL("../../fixtures/stores/", import.meta.url));
const archives = readdirSync(folder).filter((name) => name.endsWith(".tgz"));
const scratch = makeDirectory();
after(() => scratch.remove());

interface SavedState {
  readonly tasks: readonly Readonly<Record<string, string>>[];
  readonly queues: readonly Readonly<Record<string, unknown>>[];
}

const quiet = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => quiet,
};

/** Unpacks a copy of the archive's directory, with the configuration of a single node for it. */
async function unpack(
  archive: string,
): Promise<{ path: string; config: Config; saved: SavedState }> {
  const path = join(scratch.path, `${archive}-${performance.now()}`);
  const files = createNodeFiles();
  files.makeDirectorySync(path);
  execFileSync("tar", ["-C", path, "-xzf", join(folder, archive)]);
  const tokens = `${path}.yaml`;
  writeFileSync(tokens, tokensYaml);
  chmodSync(tokens, 0o600);
  const ports = await freePorts();
  const header = readFileSync(join(path, "shard-0", "header")).toString("latin1");
  const name = /"nodeId":"([^"]*)"/.exec(header)?.[1] ?? "";
  const raft = `127.0.0.1:${await freePort()}`;
  const env = {
    ...portsEnv(ports),
    QUORUMQ_STORAGE_PATH: path,
    QUORUMQ_DEV: "true",
    AUTH_TOKENS_FILE: tokens,
    ...(archive.startsWith("member") && {
      RAFT_ENABLED: "true",
      QUORUMQ_RAFT_SECRET: "a secret of at least 32 characters",
      RAFT_SELF_ID: name,
      RAFT_BIND_ADDR: raft,
      RAFT_PEERS: `${name}=${raft}`,
    }),
  };
  const { config } = parseConfig({ argv: [], env, files: createSystemFiles() });
  const saved = JSON.parse(
    readFileSync(join(folder, archive.replace("tgz", "json")), "utf8"),
  ) as SavedState;
  return { path, config, saved };
}

/** Starts a node in this process, with a wall clock fixed at the fixture's last change. */
async function readWithNode(config: Config, { tasks }: SavedState): Promise<SavedState> {
  const wallMs = Math.max(...tasks.map((task) => Date.parse(task["updatedAt"] ?? "1970-01-01")));
  const files = createSystemFiles();
  const node = new QueueNode(
    config,
    {
      clock: { monotonicMs: createClock().monotonicMs, wallMs: () => wallMs },
      timers: createTimers(),
      random: createRandom(),
      logger: quiet,
      metrics: createMetrics(),
      configFiles: files,
    },
    createSystemHost(),
  );
  try {
    await node.start();
    const url = `http://127.0.0.1:${config.http.port}`;
    while (!(await fetch(`${url}/readyz`)).ok) await new Promise(setImmediate);
    const taskIds = { acme: [] as string[], blue: [] as string[] };
    for (const { tenant, id } of tasks) taskIds[tenant as "acme" | "blue"].push(id as string);
    return (await fetchState(url, taskIds)) as unknown as SavedState;
  } finally {
    await node.stop();
  }
}

/**
 * Compares the saved fields. Later versions may add fields, and show a lease token only to its
 * holder.
 */
function assertSameState(found: SavedState, wanted: SavedState): void {
  for (const what of ["tasks", "queues"] as const) {
    assert.equal(found[what].length, wanted[what].length);
    for (const [i, { leaseToken: _, ...row }] of wanted[what].entries()) {
      const same = withFieldsOf(row, found[what][i]);
      if (row["outcome"]) same["outcome"] = withFieldsOf(row["outcome"], same["outcome"]);
      assert.deepEqual(same, row);
    }
  }
}

function withFieldsOf(saved: object, found: unknown): Record<string, unknown> {
  return Object.fromEntries(Object.keys(saved).map((name) => [name, Object(found)[name]]));
}

function recover(config: Config, choice: { acceptLoss: boolean; forceNewCluster: boolean }) {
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
  return recoverDirectory(deps, config, { ...choice, yes: true }).then((outcome) => ({
    outcome,
    lines,
  }));
}

for (const archive of archives) {
  describe(`the store ${archive}`, () => {
    test("holds every kind of row, and every kind of command after its checkpoint", async () => {
      const { path } = await unpack(archive);
      const { prefixes: found, kinds } = await contentOf(path);
      assert.deepEqual([...found].sort(), rowKinds);
      assert.deepEqual([...kinds].sort(), tailKinds);
    });

    test("reads the same as in the version that wrote it", async () => {
      const { config, saved } = await unpack(archive);
      if (archive.startsWith("member")) {
        const { outcome } = await recover(config, { acceptLoss: false, forceNewCluster: true });
        assert.equal(outcome, "done");
      }
      assertSameState(await readWithNode(config, saved), saved);
    });

    test("is restored into another directory without charging an attempt for its leases", async () => {
      const { path, config, saved } = await unpack(archive);
      const files = createNodeFiles();
      const effects = {
        clock: createClock(),
        timers: createTimers(),
        random: createRandom(),
        logger: quiet,
        metrics: createMetrics(),
        configFiles: createSystemFiles(),
      };
      const deps = { files, engine: createStorageEngine(files), registry: moduleRegistry, effects };
      const target = { ...config, storage: { ...config.storage, path: `${path}-restored` } };
      const restored = await restoreDirectory(deps, target, [readDataDirectory(files, path)], true);
      assert.deepEqual(restored.damages, []);
      const found = await readWithNode(target, saved);
      const stateOf = ({ id, state, attempts }: SavedState["tasks"][number]) => [
        id,
        state,
        attempts,
      ];
      const expected = saved.tasks.map((task) => {
        const [id, state, attempts] = stateOf(task);
        return state === "leased" ? [id, "ready", Number(attempts) - 1] : [id, state, attempts];
      });
      assert.deepEqual(found.tasks.map(stateOf), expected);
    });

    test("passes recover's checks, and loses nothing when a file is damaged", async () => {
      const { path, config, saved } = await unpack(archive);
      const forceNewCluster = archive.startsWith("member");
      const { outcome } = await recover(config, { acceptLoss: true, forceNewCluster });
      assert.equal(outcome, forceNewCluster ? "done" : "nothing");
      const store = join(path, "shard-0", "db-1");
      for (const name of readdirSync(store))
        if (/^(MANIFEST|CURRENT)/.test(name)) rmSync(join(store, name));
      const again = await recover(config, { acceptLoss: true, forceNewCluster });
      assert.equal(again.outcome, "done", again.lines.join("\n"));
      assertSameState(await readWithNode(config, saved), saved);
    });
  });
}

describe("recover", () => {
  const archive = archives.findLast((name) => !name.startsWith("member")) as string;
  const choice = { acceptLoss: true, forceNewCluster: false };

  test("completes a run that was interrupted after it had repaired the damage", async () => {
    const { path, config } = await unpack(archive);
    writeFileSync(join(path, "recovering"), "");
    assert.equal((await recover(config, choice)).outcome, "done");
    assert.equal((await recover(config, choice)).outcome, "nothing");
  });

  test("reports the wall time of the last write after the clock was set back", async () => {
    const { path, config, saved } = await unpack(archive);
    const updatedAt = "2021-03-04T12:00:00Z";
    await readWithNode(config, { ...saved, tasks: saved.tasks.map((t) => ({ ...t, updatedAt })) });
    const expected = /^shard 0: .*written at 2021-03-04/m;
    writeFileSync(join(path, "recovering"), "");
    assert.match((await recover(config, choice)).lines.join("\n"), expected);
    rmSync(join(path, "shard-0", "db-1", "CURRENT"));
    assert.match((await recover(config, choice)).lines.join("\n"), expected);
  });
});
