/** Queries between nodes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { DecodeError } from "../../../../src/common/base/bytes.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { coreQueries, tasksQuery } from "../../../../src/engine/shard/queries/core-queries.ts";
import type { Query, ShardReads } from "../../../../src/engine/shard/queries/query.ts";
import type { TaskRead } from "../../../../src/engine/shard/queries/task-reads.ts";
import { featureQueries } from "../../../../src/server/node/features.ts";
import {
  QueryServer,
  readRemoteTask,
  remoteReads,
  serveTaskRead,
} from "../../../../src/server/router/remote/remote-queries.ts";
import type { RemoteShard } from "../../../../src/server/router/remote/remote-shard.ts";
import type { PeerRequest } from "../../../../src/server/router/remote/rpc-client.ts";
import type { SliceRunner } from "../../../../src/server/router/scheduled-work.ts";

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
  failureReason: "crashed",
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
const inSlices: SliceRunner = async (_, steps) => {
  for (;;) {
    const { done, value } = steps.next();
    if (done) return value;
    slicedSteps++;
  }
};
const server = new QueryServer(featureQueries, inSlices);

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
    assert.deepEqual(received, args);
    return result;
  };
  const reads = { barrier: async () => undefined, query: run } as unknown as ShardReads;
  const { remote, messages } = connect((request) => server.serve(reads, request));
  return { decoded: await remoteReads(remote, inSlices).query(query, args), messages };
}

const tenant = "t";
const page = { tenant, after: "q", limit: 7 };
const listed = { ...task, result: null };
const counts = {
  ready: 1e9,
  delayed: 2,
  waiting: 1,
  leased: 3,
  deadLetters: 4,
  tasks: 5,
  paused: true,
  oldestReadyAgeMs: 6,
  createdPerSecond: 1.5,
  settledPerSecond: 0,
};
const suspension = { pausedUntilMs: 1, breakerOpenUntilMs: 2, openKeyBreakers: ["k"] };
const filter = { tenant, queue: null, states: 0x1ff, tag: null };
const bounds = { after: "\xff\x00", limit: 1000, rows: 20_000 };
const byQueue = new Map([["q", [Buffer.alloc(16, 1), Buffer.alloc(16, 2)]]]);

const cases: Record<string, [name: string, args: unknown, result: unknown]> = {
  scan: ["scan", { filter, bounds }, { refs, end: null }],
  filteredScan: [
    "scan",
    {
      filter: { ...filter, queue: "q", tag: "red", more: { text: "ö" }, allowed: new Set(["q"]) },
      bounds,
    },
    { refs: [], end: "\xff" },
  ],
  tasks: ["tasks", { tenant, refs }, [listed, null, { ...listed, metadata: null }]],
  removalOrder: ["removalOrder", refs, refs],
  creationMark: ["creationMark", { tenant }, { timeMs: 2 ** 47, number: 1 }],
  queueNames: ["queueNames", page, ["a", "b"]],
  counts: ["queueCounts", { tenant, queue: "q" }, counts],
  suspendedCounts: ["queueCounts", { tenant, queue: "q" }, { ...counts, suspension }],
  unknownQueue: ["queueCounts", { tenant, queue: "q" }, null],
  retained: [
    "retained",
    { tenant, from: "E\xff", beforeMs: 2 ** 47, limit: 3 },
    { byQueue, count: 2, next: "E" },
  ],
  elections: ["elections", { kind: "page", ...page }, []],
  notifications: ["notifications", { tenant, election: "e" }, []],
  schedules: ["schedules", page, [{ definition: Buffer.of(1, 2), progress: Buffer.of(3) }]],
  schedule: ["schedules", { ...page, limit: 0 }, []],
  groups: ["groups", page, []],
  group: ["group", { tenant, group: "g" }, null],
  memberVersions: ["memberVersions", { tenant, members: [] }, [1, 0]],
  workflows: ["workflows", page, []],
  limits: ["limits", page, []],
  totals: ["totals", { tenant, allowed: null }, {}],
  workers: ["workers", { tenant, allowed: ["q"] }, {}],
  history: ["taskHistory", { tenant, blockKey: "k", offset: 1, part: "log" }, null],
  output: ["taskOutput", { tenant, blockKey: "k", offset: 1, from: 0 }, { chunks: [] }],
  versionTag: ["versionTag", { tenant, blockKey: "k", offset: 1 }, "1"],
  breakers: ["breakers", { which: 0 }, [null]],
  allocations: ["allocations", null, [{ keys: { ledgers: [] } }]],
  subscriptions: ["subscriptions", null, []],
};

for (const [name, [key, args, result]] of Object.entries(cases)) {
  test(`sends the arguments and the result of the query ${name}`, async () => {
    const all = [...coreQueries, ...featureQueries];
    const query = all.find((one) => one.name === key) as Query;
    const { decoded } = await exchange(query, args, result);
    assert.deepEqual(decoded, result);
  });
}

for (const [part, omitted] of [
  ["task", { result: null }],
  ["result", { payload: Buffer.alloc(0) }],
] as const) {
  test(`a single read of the ${part} sends only that part`, async () => {
    const args = { tenant, id: Buffer.alloc(16, 3), part, waitMs: 5 };
    const { remote } = connect((request) =>
      serveTaskRead(request, async (received) => {
        assert.deepEqual(received, args);
        return task;
      }),
    );
    assert.deepEqual(await readRemoteTask(remote, args), { ...task, ...omitted });
  });
}

test("sends the optional properties of a task", async () => {
  const held = {
    ...listed,
    waitsFor: "api",
    hasSteps: true,
    step: "prüfen",
    stepAttempts: 2,
    unreadSignals: 3,
    ending: "failed" as const,
    rank: 1,
    startedAtMs: 2,
    expiredLeases: 3,
  } as const;
  const args = { tenant, id: Buffer.alloc(16, 3), part: "task", waitMs: 0 } as const;
  const { remote } = connect((request) => serveTaskRead(request, async () => held));
  assert.deepEqual(await readRemoteTask(remote, args), held);
  const tasks = [listed, null, held, { ...held, metadata: null, waitsFor: "earlier task" }];
  const { decoded } = await exchange(tasksQuery, { tenant, refs }, tasks);
  assert.deepEqual(decoded, tasks);
});

test("rejects unknown and truncated queries", async () => {
  const { messages } = await exchange(tasksQuery, { tenant, refs }, []);
  const whole = Buffer.from(messages[0] ?? "", "hex");
  const prefixes = Array.from(whole, (_, end) => whole.subarray(0, end));
  const serve = (body: Buffer) => () => server.serve({} as ShardReads, { body } as PeerRequest);
  for (const body of prefixes) assert.throws(serve(body), DecodeError);
  assert.throws(serve(Buffer.from("\x07unknown")), { code: "upgrading" });
});

test("returns as many tasks as fit in a response, but at least one", async () => {
  const read = async (tasks: unknown) =>
    (await exchange(tasksQuery, { tenant, refs }, tasks)).decoded;
  const long = { ...listed, payload: Buffer.alloc(constants.listBytes + 1) };
  assert.deepEqual(await read([task, null, task]), [listed, null, listed]);
  assert.deepEqual(await read([long, listed]), [long]);
  assert.deepEqual(await read([listed, null, long]), [listed, null]);
});

test("a long JSON list is encoded and decoded in steps, and stays JSON", async () => {
  const query = featureQueries.find(({ name }) => name === "workflows") as Query;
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
