import { shardOfTask } from "../../../src/common/base/task/id.ts";
import type { UniqueRule } from "../../../src/common/base/task/unique.ts";
import { anyFinishTime } from "../../../src/engine/queue/command.ts";
import { maskOf } from "../../../src/engine/shard/queries/task-reads.ts";
import type { CreateResults } from "../../../src/server/router/router.ts";
import { must } from "../violation.ts";
import type { ScriptClient } from "./script-client.ts";

const queue = "q";
const payload = Buffer.from("1");
/** Longer than all jumps of wall clocks in a run. */
const longMs = 100 * 86_400_000;

export function runUniqueScript(client: ScriptClient): Promise<void> {
  return client.repeat((round) => {
    const script = client.random.pick([
      holdUntilFinished,
      holdUntilFinished,
      retry,
      holdForWindow,
      postpone,
      replace,
    ]);
    return script(client, `key-${round}`);
  });
}

async function holdUntilFinished(client: ScriptClient, key: string): Promise<void> {
  const first = await create(client, { key });
  must(first.equals(await create(client, { key })), "one unfinished task per unique key", key);
  await client.cancel(first);
  const second = await create(client, { key });
  must(!second.equals(first), "a finished task frees its unique key", key);
  const { tenant, sim } = client;
  const shard = shardOfTask(first, 0, sim.shardIds.length);
  await client.submit(shard, {
    kind: "purge",
    failureReason: 0,
    tenant,
    queue,
    ids: first,
    states: maskOf(["canceled"]),
  });
  const third = await create(client, { key });
  must(third.equals(second), "a unique key stays held when an older task is removed", key);
}

async function retry(client: ScriptClient, key: string): Promise<void> {
  const { tenant, sim } = client;
  const failedBefore = client.failedAttempts;
  const first = await create(client, { key });
  await client.cancel(first);
  const second = await create(client, { key });
  const filter = { tenant, queue, states: maskOf(["canceled"]), failureReason: 0 };
  const command = { kind: "retry", ...filter, ...anyFinishTime, ids: first } as const;
  const shard = shardOfTask(first, 0, sim.shardIds.length);
  await client.submit(shard, command);
  const { state } = await client.read(first);
  must(state === "canceled", "a retry leaves a task whose unique key is held", key, state);
  await client.cancel(second);
  await client.submit(shard, command);
  const third = await create(client, { key });
  // A create that timed out may have taken the key first, and a cancel may have released it again.
  const isDisturbed = client.failedAttempts > failedBefore;
  must(third.equals(first) || isDisturbed, "a retried task takes its unique key again", key);
}

async function holdForWindow(client: ScriptClient, key: string): Promise<void> {
  const rule = { key, windowMs: longMs };
  const first = await create(client, rule);
  must(first.equals(await create(client, rule)), "one task per unique key and window", key);
}

async function postpone(client: ScriptClient, key: string): Promise<void> {
  const rule = { key, scope: "waiting", onDuplicate: "postpone", maxDelayMs: longMs } as const;
  const first = await create(client, rule, longMs);
  must(
    first.equals(await create(client, rule, 2 * longMs)),
    "one waiting task per unique key",
    key,
  );
  const { runAtMs, createdAtMs } = await client.read(first);
  const delayMs = runAtMs - createdAtMs;
  // A step of the wall clock moves the displayed end of a delay, but not the time of creation.
  const shard = shardOfTask(first, 0, client.sim.shardIds.length);
  const steps = client.sim.nodes.flatMap(({ shards }) => shards[shard]?.state.wall.steps ?? []);
  const offsets = [0, ...steps.map(({ offsetMs }) => offsetMs)];
  const isKept = offsets.some((from) => offsets.includes(from + delayMs - longMs));
  must(isKept, "a unique task is not postponed past its deadline", key, delayMs);
}

async function replace(client: ScriptClient, key: string): Promise<void> {
  const rule = { key, scope: "waiting", onDuplicate: "replace" } as const;
  const first = await create(client, rule);
  const second = await create(client, rule);
  const { state } = await client.read(first);
  must(!second.equals(first) && state === "canceled", "a replaced task is canceled", key, state);
}

/** @returns the id of the task that holds the key */
async function create(
  client: ScriptClient,
  overrides: Partial<UniqueRule> & Pick<UniqueRule, "key">,
  delayMs = 0,
): Promise<Buffer> {
  const rule = {
    scope: "unfinished",
    windowMs: 0,
    onDuplicate: "keep",
    maxDelayMs: 0,
    ...overrides,
  } as const;
  const task = { queue, priority: 0, maxAttempts: 1, delayMs, runAtMs: 0, metadata: null };
  // Half of the creates are those of a producer stream, whose retries share a run id.
  const runId = client.random.pick([client.newBlockId(0), null]);
  return client.call(async (router) => {
    const batch = router.createBatch(client.tenant);
    batch.add({ ...task, idempotencyKey: null, unique: rule }, payload, 0, payload.length);
    const results = await new Promise<CreateResults>((done) => batch.send(runId, done));
    const error = results.error(0);
    if (error) throw error;
    return results.ids;
  });
}
