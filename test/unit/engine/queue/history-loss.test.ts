/** What a restore or a recovery does to tokens, elections, ownership and settings. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { isClosed } from "../../../../src/engine/queue/commands/closed-queues.ts";
import {
  changesAfter,
  setSettingsVersion,
  settingsVersionOf,
} from "../../../../src/engine/queue/commands/settings-log.ts";
import { pauseEndOf } from "../../../../src/engine/queue/commands/timed-pause.ts";
import { resumeShards } from "../../../../src/engine/shard/rebuild/resume.ts";
import { adoptSettings, copySettings } from "../../../../src/engine/shard/rebuild/settings-copy.ts";
import { minTokenMax, resumePosition } from "../../../../src/engine/shard/rebuild/token-floor.ts";
import { findElection } from "../../../../src/server/features/elections/state.ts";
import { layersOf } from "../../../../src/server/features/limits/key-override.ts";
import { homeOfLimit, limitKey } from "../../../../src/server/features/limits/limiter.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { findGroup } from "../../../../src/server/features/ownership/state.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { Engine } from "./engine.ts";
import type { Op } from "./ops.ts";

const tenant = "acme";
const t0 = 1_800_000_000_000;
const [hourMs, yearMs] = [3_600_000, 365 * 86_400_000];

describe("the position at which tokens continue", () => {
  const backup = { position: 1_000, wallMs: t0 };
  const at = (nowMs: number, last = backup, minToken = 0) =>
    resumePosition(last, { nowMs, minToken });

  test("rises with each restore of a backup whose tokens are ahead of the clock", () => {
    const ahead = { position: 2 ** 40, wallMs: t0 };
    ok(at(t0 + 11_000, ahead) > at(t0 + 1_000, ahead) + 10 * 1_500);
  });

  test("is above the entries that an earlier restore of the same backup wrote", () => {
    ok(at(t0 + 11_000) > at(t0 + 1_000) + 10 * 1_500);
  });

  test("rises with each restore, in whatever order backups are restored", () => {
    const newer = { position: 9_000, wallMs: t0 + 24 * hourMs };
    const nowMs = t0 + 48 * hourMs;
    const ofRestored = { position: at(nowMs) + 50, wallMs: nowMs + 1_000 };
    const order = [backup, newer, ofRestored, backup, ofRestored, newer];
    const positions = order.map((last, i) => at(nowMs + i * 5_000, last));
    ok(positions.every((position, i) => position > (positions[i - 1] ?? 0) + 5_000));
  });

  test("allows for the highest log rate once the log has outgrown the clock", () => {
    const fast = { position: at(t0 + 1) + 1e9, wallMs: t0 };
    ok(at(t0 + hourMs, fast) >= fast.position + 3_600 * 50_000);
  });

  test("is above the backup's and a named token if the clock is behind", () => {
    const restored = { position: at(t0 + 1), wallMs: t0 + hourMs };
    ok(at(0, restored) > restored.position + 2 ** 24);
    ok(at(0, backup, 2 ** 50) * 4096 > 2 ** 50);
  });

  test("follows the clock if the shard has no time of its own, or an impossible one", () => {
    for (const wallMs of [0, t0 - 6 * yearMs]) {
      equal(at(t0 + hourMs, { position: 2, wallMs }), at(t0 + hourMs));
    }
  });

  test("leaves room for further tokens if the clock is far ahead", () => {
    ok(at(t0 + 500 * yearMs) * 4096 <= minTokenMax);
    ok(minTokenMax + 2 ** 49 < Number.MAX_SAFE_INTEGER);
  });
});

async function createShards(count: number): Promise<Engine[]> {
  const engines: Engine[] = [];
  for (let shard = 0; shard < count; shard++) {
    const engine = new Engine({ readAhead: { dueRows: 64, readyRows: 64 }, evictBytes: 1e9 });
    engine.state.home = { shard, shards: count };
    engines.push(engine);
  }
  return engines;
}

/** Resumes the shards, and reloads them from their rows. */
async function resume(engines: readonly Engine[], rebuilt = -1): Promise<void> {
  const shards = engines.map(({ state, index }, i) => {
    return { state, applied: { index, term: 1 }, isRebuilt: i === rebuilt };
  });
  resumeShards(moduleRegistry, shards, { nowMs: t0 + hourMs, minToken: 0 });
  for (const engine of engines) {
    engine.checkpoint();
    await engine.crash(true);
    engine.check();
  }
}

const restart: Op = { kind: "anchorTime", term: 2, isBreak: true };
/** Higher than any token of the lost history. */
const lostToken = 2 ** 40;

test("a holder is deposed, and the next term waits for its lease and has a higher token", async () => {
  const [engine] = (await createShards(1)) as [Engine];
  const bid = (candidate: string, leaseMs: number): Op => {
    return { kind: "campaign", tenant, bids: [{ election: "e", candidate, leaseMs, value: null }] };
  };
  const election = () => findElection(engine.state, tenant, "e");
  await engine.run(t0, [bid("a", 9_000)]);
  await resume([engine]);
  ok((election()?.version ?? 0) > lostToken, "watchers of later versions wake up");
  await engine.run(t0 + hourMs, [restart, bid("a", 9_000)]);
  await engine.run(t0 + hourMs + 8_999, [bid("b", 1_000)]);
  ok(election()?.isDeposed);
  await engine.run(t0 + hourMs + 9_000, [bid("b", 1_000)]);
  equal(election()?.holder, "b");
  ok((election()?.token ?? 0) > lostToken);
});

test("a resource is granted again with a higher token, one lease after the restart", async () => {
  const [engine] = (await createShards(1)) as [Engine];
  const beat = { group: "g", member: "m", leaseMs: 5_000, weight: 1, cap: 0, isStandby: false };
  const heartbeats = [{ ...beat, version: 0, resources: ["r"] }];
  const renew: Op = { kind: "renewOwners", tenant, heartbeats };
  const group = () => findGroup(engine.state, tenant, "g");
  await engine.run(t0, [renew]);
  await engine.run(t0 + 1_000, [{ kind: "endOwners" }]);
  equal(group()?.resources.get("r")?.owner, "m");
  await resume([engine]);
  ok((group()?.members.get("m")?.version ?? 0) > lostToken, "the member accepts the assignment");
  await engine.run(t0 + hourMs, [restart]);
  await engine.run(t0 + hourMs + 4_999, [renew, { kind: "endOwners" }]);
  equal(group()?.resources.get("r")?.owner, "");
  await engine.run(t0 + hourMs + 5_000, [{ kind: "endOwners" }]);
  equal(group()?.resources.get("r")?.owner, "m");
  ok((group()?.resources.get("r")?.token ?? 0) > lostToken);
});

describe("shards that stopped at different changes", () => {
  const name = "api";
  const setQueue = (queue: string, settings: { deadLetterQueue: string } | null): Op => {
    return { kind: "setQueue", tenant, queue, settings };
  };
  const setLimit = (concurrency: number, id: number): Op => {
    return { kind: "setLimit", tenant, name, settings: { concurrency }, shards: 4, id };
  };
  const setKey = (key: string, concurrency: number | null): Op => {
    const rule = concurrency === null ? null : { concurrency };
    return { kind: "setLimitKey", tenant, name, key, rule, forMs: 0 };
  };
  const older = (id: number): Op[] => [
    setQueue("a", { deadLetterQueue: "b" }),
    { kind: "pause", tenant, queue: "a", paused: true },
    { kind: "closeQueue", tenant, queue: "a", closed: true },
    setLimit(1, id),
    setKey("ann", 1),
  ];
  const newer = (id: number): Op[] => [
    setQueue("a", null),
    setQueue("b", { deadLetterQueue: "a" }),
    { kind: "pause", tenant, queue: "a", paused: false },
    { kind: "pause", tenant, queue: "b", paused: true, forMs: 60_000 },
    { kind: "closeQueue", tenant, queue: "a", closed: false },
    { kind: "closeQueue", tenant, queue: "b", closed: true },
    setLimit(2, id),
    setKey("ann", null),
    setKey("bob", 3),
  ];
  const limitOf = ({ state }: Engine) => limitersOf(state).limits.get(limitKey(tenant, name));
  const settingsOf = (engine: Engine) => ({
    version: settingsVersionOf(engine.state),
    queues: ["a", "b"].map((one) => {
      const queue = engine.state.findQueue(tenant, one);
      const pause = queue?.paused && pauseEndOf(engine.state, queue);
      return [queue?.settings?.deadLetterQueue, pause, isClosed(engine.state, tenant, one)];
    }),
    limit: limitOf(engine)?.settings,
    keys: ["ann", "bob"].map((key) => limitOf(engine)?.keys.get(key)?.override ?? null),
  });

  for (const ahead of [0, 1, 2, 3]) {
    test(`all get the settings of shard ${ahead} if that is ahead`, async () => {
      const engines = await createShards(4);
      for (const [shard, engine] of engines.entries()) {
        const idOf = (id: number) => (shard === homeOfLimit(tenant, name, 4) ? 0 : id);
        await engine.run(t0, older(idOf(1)));
        if (shard === ahead) await engine.run(t0, newer(idOf(lostToken)));
        setSettingsVersion(engine.state, shard === ahead ? 2 : 1);
      }
      const wanted = settingsOf(engines[ahead] as Engine);
      deepEqual(wanted.limit, { concurrency: 2 });
      await resume(engines);
      for (const engine of engines) deepEqual(settingsOf(engine), wanted);
      equal(new Set(engines.map((engine) => limitOf(engine)?.allocation?.id)).size, 1);
    });
  }

  test("temporary changes end at the same wall time in shards whose queue times differ", async () => {
    const engines = await createShards(2);
    const [source, other] = engines as [Engine, Engine];
    await source.run(t0 + hourMs, [
      { kind: "setWallClock", offsetMs: -hourMs },
      { kind: "pause", tenant, queue: "a", paused: true, forMs: 60_000 },
      setLimit(1, homeOfLimit(tenant, name, 4) === 0 ? 0 : 1),
      { kind: "setLimitKey", tenant, name, key: "ann", rule: { concurrency: 2 }, forMs: 9_000 },
    ]);
    setSettingsVersion(source.state, 1);
    await resume(engines);
    const queue = other.state.findQueue(tenant, "a");
    const [layer] = layersOf(limitOf(other)?.keys.get("ann")?.override ?? null);
    deepEqual([queue && pauseEndOf(other.state, queue), layer?.untilMs], [t0 + 60_000, t0 + 9_000]);
  });

  test("a rebuilt shard gets the settings whose rows it has lost", async () => {
    const engines = await createShards(2);
    await engines[1]?.run(t0, [setQueue("a", { deadLetterQueue: "b" })]);
    await resume(engines, 0);
    equal(engines[0]?.state.findQueue(tenant, "a")?.settings?.deadLetterQueue, "b");
  });
});

describe("a shard that is recovered on its own", () => {
  const at = { index: 9, position: 0 };

  /** Returns shards of which each has closed its own queue, with these settings versions. */
  async function shardsAt(...versions: number[]) {
    const states = (await createShards(versions.length)).map(({ state }) => state);
    for (const [i, state] of states.entries()) {
      const command = { kind: "closeQueue", tenant, queue: `q${i}`, closed: true };
      moduleRegistry.commandType(command.kind)?.apply(state, command, at);
      setSettingsVersion(state, versions[i] ?? 0);
    }
    return states as [Engine["state"], Engine["state"]];
  }
  const closedIn = (state: Engine["state"]) =>
    ["q0", "q1"].filter((queue) => isClosed(state, tenant, queue));

  test("gets the settings of shard 0, even if its own are newer", async () => {
    const [first, own] = await shardsAt(5, 7);
    adoptSettings(moduleRegistry, own, copySettings(moduleRegistry, first), at);
    deepEqual([closedIn(own), settingsVersionOf(own), closedIn(first)], [["q0"], 5, ["q0"]]);
  });

  test("keeps its settings if it is shard 0 and no other has newer ones", async () => {
    const [own, other] = await shardsAt(7, 5);
    adoptSettings(moduleRegistry, own, copySettings(moduleRegistry, other), at);
    deepEqual([closedIn(own), changesAfter(own, 0, t0)], [["q0"], []]);
  });

  test("logs the changes that it had lost if it is shard 0, for the shards that lack them too", async () => {
    const [own, other] = await shardsAt(5, 7);
    adoptSettings(moduleRegistry, own, copySettings(moduleRegistry, other), at);
    deepEqual([closedIn(own), changesAfter(own, 7, t0).length], [["q1"], 2]);
  });
});
