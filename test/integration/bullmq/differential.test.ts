/**
 * Runs the same random operations through BullMQ's public API on Redis and on QuorumQ, and compares all
 * results, errors and events. Each seed is an episode on a queue of its own. `SEED=7` repeats one, and
 * `SEED=1-1000` runs a range. Lock expiry depends on time, and has other tests.
 */
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test } from "node:test";
import { createRedisBackend } from "bullmq";
import { createBackendFactory } from "../../../src/clients/bullmq/index.ts";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { isNightly, redisServer, requires } from "../../prerequisites.ts";
import { makeDirectory, startServer } from "../process.ts";
import {
  checkSeed,
  describeFailure,
  type Failure,
  stepsPerEpisode,
} from "./differential/episode.ts";
import { startRedis } from "./redis.ts";

const episodesAtOnce = 10;

function seedRange(): readonly [number, number] {
  const [first, last = first] = process.env["SEED"]?.split("-").map(Number) ?? [];
  if (first !== undefined && last !== undefined) return [first, last];
  const [start, operations] = isNightly ? [randomInt(2 ** 31), 100_000] : [1, 1000];
  return [start, start + operations / stepsPerEpisode - 1];
}

test("BullMQ behaves on QuorumQ as it does on Redis", requires(redisServer()), async (t) => {
  const [first, last] = seedRange();
  t.diagnostic(`SEED=${first}-${last}`);
  const redis = await startRedis();
  t.after(() => redis.stop());
  const directory = makeDirectory();
  const node = await startServer(directory.path, { QUORUMQ_STORAGE_NUM_SHARDS: "4" });
  const client = createClient(node.url, { transport: "http" });
  t.after(async () => {
    await client.close();
    node.signal("SIGKILL");
    await node.ended;
    directory.remove();
  });
  const backends = {
    expected: { connection: { host: "127.0.0.1", port: redis.port }, factory: createRedisBackend },
    actual: { connection: {}, factory: createBackendFactory(node.url), client },
  };

  const failures = new Map<number, Failure>();
  let next = first;
  const check = async () => {
    while (next <= last && failures.size === 0) {
      const seed = next++;
      const failure = await checkSeed(backends, seed);
      if (failure !== null) failures.set(seed, failure);
    }
  };
  await Promise.all(Array.from({ length: episodesAtOnce }, check));
  for (const [seed, failure] of failures)
    assert.fail(`SEED=${seed} shows a difference. ${await describeFailure(backends, failure)}`);
});
