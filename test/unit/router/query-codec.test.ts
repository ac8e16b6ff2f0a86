/** Queries between nodes. The hex strings were produced by earlier releases and must not change. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { DecodeError } from "../../../src/base/bytes.ts";
import { constants } from "../../../src/base/constants/index.ts";
import { encodeMetadata } from "../../../src/base/task/metadata.ts";
import { featureQueries } from "../../../src/node/features.ts";
import {
  QueryServer,
  readRemoteTask,
  remoteReads,
  serveTaskRead,
} from "../../../src/router/remote/remote-queries.ts";
import type { RemoteShard } from "../../../src/router/remote/remote-shard.ts";
import type { PeerRequest } from "../../../src/router/remote/rpc-client.ts";
import type { StepRunner } from "../../../src/router/scheduled-work.ts";
import { coreQueries, tasksQuery } from "../../../src/shard/queries/core-queries.ts";
import type { Query, ShardReads } from "../../../src/shard/queries/query.ts";
import type { TaskRead } from "../../../src/shard/queries/task-reads.ts";
import { goldenBytes } from "./query-golden.ts";

const blockKey = "\x01\xff\x00key of a run";
const refs = [
  { id: "0123456789abcde\xff", blockKey, offset: 0 },
  { id: "0123456789abcdef", blockKey, offset: 255 },
];

const task: TaskRead = {
  tenant: "acme",
  queue: "mail",
  priority: 9,
  state: "failed",
  attempts: 3,
  maxAttempts: 1000,
  payload: Buffer.from('{"a":1}'),
  workerId: "wörker",
  leaseToken: 2 ** 52,
  leaseUntilMs: 1_800_000_000_000,
  runAtMs: 0,
  createdAtMs: 1_700_000_000_000,
  updatedAtMs: 1_700_000_000_001,
  error: "no such address ✗",
  metadata: encodeMetadata({ traceParent: "00-1", timeLimitSeconds: 1.5 }),
  result: {
    status: "FAILED",
    result: Buffer.from("7"),
    error: "no such address ✗",
    completedAtMs: 1_700_000_000_001,
  },
};

let slicedSteps = 0;
const inSteps: StepRunner = async (_, steps) => {
  for (;;) {
    const { done, value } = steps.next();
    if (done) return value;
    slicedSteps++;
  }
};
const server = new QueryServer(featureQueries, inSteps);

/** Returns a remote shard whose requests go to `serve`, and the hex of the messages exchanged. */
function connect(serve: (request: PeerRequest) => void) {
  const messages: string[] = [];
  const request = async (_: number, body: Buffer, decode: (body: Buffer) => unknown) => {
    const parts = await new Promise<Buffer[]>((reply, reject) =>
      serve({ body, reply, reject } as unknown as PeerRequest),
    );
    messages.push(body.toString("hex"), Buffer.concat(parts).toString("hex"));
    return decode(Buffer.concat(parts));
  };
  return { remote: { id: 0, request } as unknown as RemoteShard, messages };
}

/** Sends a query to a server whose shard returns `result`, and checks what the shard receives. */
async function exchange(query: Query, args: unknown, result: unknown) {
  const run = async (served: Query, received: object) => {
    assert.equal(served, query);
    assert.deepEqual(
      received,
      query.subtype ? { about: query.subtype, ...(args as object) } : args,
    );
    return result;
  };
  const reads = { barrier: async () => undefined, query: run } as unknown as ShardReads;
  const { remote, messages } = connect((request) => server.serve(reads, request));
  return { decoded: await remoteReads(remote, inSteps).query(query, args), messages };
}

const tenant = "t";
const page = { tenant, after: "q", limit: 7 };
const listed = { ...task, result: null };
const counts = {
  ready: 1e9,
  delayed: 2,
  leased: 3,
  dead: 4,
  tasks: 5,
  paused: true,
  oldestReadyAgeMs: 6,
  createdPerSecond: 1.5,
  settledPerSecond: 0,
};
const suspension = { pausedUntilMs: 1, restsUntilMs: 2, restingKeys: ["k"] };
const filter = { tenant, queue: null, states: 0x1ff, tag: null };
const bounds = { after: "\xff\x00", limit: 1000, rows: 20_000 };
const byQueue = new Map([["q", [Buffer.alloc(16, 1), Buffer.alloc(16, 2)]]]);

const cases: Record<string, [numberOrSubtype: number | string, args: unknown, result: unknown]> = {
  scan: [0, { filter, bounds }, { refs, end: null }],
  filteredScan: [
    0,
    { filter: { ...filter, queue: "q", tag: "red", more: { text: "ö" } }, bounds },
    { refs: [], end: "\xff" },
  ],
  tasks: [1, { tenant, refs }, [listed, null, { ...listed, metadata: null }]],
  queueNames: [2, page, ["a", "b"]],
  counts: [3, { tenant, queue: "q" }, counts],
  suspendedCounts: [3, { tenant, queue: "q" }, { ...counts, suspension }],
  unknownQueue: [3, { tenant, queue: "q" }, null],
  retained: [
    4,
    { tenant, from: "E\xff", beforeMs: 2 ** 47, limit: 3 },
    { byQueue, count: 2, next: "E" },
  ],
  elections: [5, { kind: "page", ...page }, []],
  notifications: [6, { tenant, election: "e" }, []],
  schedules: [7, page, [{ definition: Buffer.of(1, 2), progress: Buffer.of(3) }]],
  schedule: [7, { ...page, limit: 0 }, []],
  groups: [8, page, []],
  group: [9, { tenant, group: "g" }, null],
  memberVersions: [10, { tenant, seats: [] }, [1, 0]],
  workflows: [11, page, []],
  limits: [12, page, []],
  totals: ["totals", { tenant, allowed: null }, {}],
  workers: ["workers", { tenant, allowed: ["q"] }, {}],
  history: ["story", { tenant, runKey: "k", place: 1, part: "log" }, null],
  versionTag: ["glance", { tenant, runKey: "k", place: 1 }, "1"],
  breakers: ["breakers", { which: 0 }, [null]],
  allocations: [14, null, [{ keys: { ledgers: [] } }]],
  subscriptions: [15, null, []],
};

for (const [name, [key, args, result]] of Object.entries(cases)) {
  test(`keeps the wire format of the query ${name}`, async () => {
    const all = [...coreQueries, ...featureQueries];
    const query = all.find(({ number, subtype }) => (subtype ?? number) === key) as Query;
    const { decoded, messages } = await exchange(query, args, result);
    assert.deepEqual(decoded, result);
    assert.deepEqual(messages, goldenBytes[name]);
  });
}

for (const [part, omitted] of [
  ["task", { result: null }],
  ["result", { payload: Buffer.alloc(0) }],
] as const) {
  test(`keeps the wire format of a single read of the ${part}`, async () => {
    const args = { tenant, id: Buffer.alloc(16, 3), part, waitMs: 5 };
    const { remote, messages } = connect((request) =>
      serveTaskRead(request, async (received) => {
        assert.deepEqual(received, args);
        return task;
      }),
    );
    assert.deepEqual(await readRemoteTask(remote, args), { ...task, ...omitted });
    assert.deepEqual(messages, goldenBytes[part]);
  });
}

test("sends what a task waits for only to a node that asks for it", async () => {
  const held = { ...listed, waitsFor: "api" };
  const args = { tenant, id: Buffer.alloc(16, 3), part: "task", waitMs: 0 } as const;
  const { remote } = connect((request) => serveTaskRead(request, async () => held));
  assert.deepEqual(await readRemoteTask(remote, { ...args, withWaitsFor: true }), held);
  assert.deepEqual(await readRemoteTask(remote, args), listed);
  const tasks = [listed, null, held, { ...held, metadata: null, waitsFor: "earlier task" }];
  const { decoded } = await exchange(tasksQuery, { tenant, refs, withWaitsFor: true }, tasks);
  assert.deepEqual(decoded, tasks);
});

test("rejects unknown and truncated queries", () => {
  const whole = Buffer.from(goldenBytes["tasks"]?.[0] ?? "", "hex");
  const prefixes = Array.from(whole, (_, end) => whole.subarray(0, end));
  const serve = (body: Buffer) => () => server.serve({} as ShardReads, { body } as PeerRequest);
  for (const body of prefixes) assert.throws(serve(body), DecodeError);
  assert.throws(serve(Buffer.of(200)), { code: "upgrading" });
});

test("returns as many tasks as fit in a response, but at least one", async () => {
  const read = async (tasks: unknown) =>
    (await exchange(tasksQuery, { tenant, refs }, tasks)).decoded;
  const long = { ...listed, payload: Buffer.alloc(constants.listBytes + 1) };
  assert.deepEqual(await read([task, null, task]), [listed, null, listed]);
  assert.deepEqual(await read([long, listed]), [long]);
  assert.deepEqual(await read([listed, null, long]), [listed, null]);
});

test("a long JSON list is encoded and decoded in steps, and stays JSON for earlier releases", async () => {
  const query = featureQueries.find(({ number }) => number === 11) as Query;
  for (const [count, length] of [
    [1000, 4000],
    [40, 100_000],
    [10_000, 300],
  ] as const) {
    const items = Array.from({ length: count }, (_, i) => ({ i, text: "é,\n]".padEnd(length) }));
    slicedSteps = 0;
    const { decoded, messages } = await exchange(query, page, items);
    assert.deepEqual(decoded, items);
    assert.deepEqual(JSON.parse(Buffer.from(messages[1] ?? "", "hex").toString()), items);
    assert.ok(slicedSteps > 70, `${slicedSteps} steps`);
  }
});
