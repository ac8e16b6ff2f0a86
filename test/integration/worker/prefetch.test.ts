/** Automatic prefetch with a real server. */
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { after, before, test } from "node:test";
import {
  type Client,
  createClient,
  createWorkerStream,
  QuorumQError,
} from "../../../src/clients/typescript/index.ts";
import { ManualEffects } from "../../unit/clients/typescript/manual-effects.ts";
import { freePorts, makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
let server: Server;
let client: Client;

before(async () => {
  server = await startServer(directory.path, {}, await freePorts());
  client = createClient(server.url);
});

after(async () => {
  await client.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function enqueue(queue: string, count: number) {
  return Promise.all(Array.from({ length: count }, (_, n) => client.tasks.enqueue(queue, n)));
}

/** Returns a clock that advances only while the worker waits, so that its handlers are short. */
function waitingClock(): ManualEffects {
  const effects = new ManualEffects();
  let pending = 0;
  effects.timers.soon = (callback) => {
    pending++;
    setImmediate(() => {
      callback();
      if (--pending === 0) effects.nowMs++;
    });
  };
  return effects;
}

/** Runs the queue's next `count` tasks one by one, and returns their payloads and attempts. */
async function drain(queue: string, count: number): Promise<unknown[][]> {
  const runs: unknown[][] = [];
  const events = new EventEmitter();
  const drained = once(events, "drained");
  const worker = client.createWorker({
    queues: [queue],
    concurrency: 1,
    handler(task) {
      if (runs.push([task.json(), task.attempt]) === count) events.emit("drained");
    },
  });
  await worker.start();
  await drained;
  await worker.stop();
  return runs;
}

for (const releaser of ["the worker", "the node, because the worker's timer does not fire"]) {
  test(`tasks behind stalled handlers go to another worker if released by ${releaser}`, () =>
    stallAndDrain(releaser === "the worker"));
}

/** The other worker must get the tasks in order, and as first attempts. */
async function stallAndDrain(isTimerOnTime: boolean): Promise<void> {
  const queue = `stall-${isTimerOnTime}`;
  // Eight claims of 2 tasks, three of 4, and one whose first two tasks stall.
  const [stallsFrom, count] = [28, 40];
  await enqueue(queue, count);
  const effects = waitingClock();
  const own = createClient({ grpc: `127.0.0.1:${server.ports.grpc}`, effects });
  const events = new EventEmitter();
  const [stalled, resumed] = [once(events, "stalled"), once(events, "resumed")];
  const worker = own.createWorker({
    queues: [queue],
    concurrency: 2,
    async handler(task) {
      if (task.json() === stallsFrom + 1) events.emit("stalled");
      if (Number(task.json()) >= stallsFrom) await resumed;
    },
  });
  await worker.start();
  await stalled;
  const leased = async () => (await client.queues.get(queue)).leased;
  assert.equal(await leased(), 4);
  if (isTimerOnTime) effects.advance(200);
  while ((await leased()) > 2) await new Promise(setImmediate);
  const rest = Array.from({ length: count - stallsFrom - 2 }, (_, i) => [stallsFrom + 2 + i, 1]);
  assert.deepEqual(await drain(queue, rest.length), rest);
  events.emit("resumed");
  await worker.stop();
  await own.close();
}

test("the death of a worker uses an attempt only of the tasks that it may have started", async () => {
  await client.queues.set("death", { backoffSeconds: 0.001, maxAttempts: 3 });
  await enqueue("death", 4);
  const events = new EventEmitter();
  const closed = once(events, "closed");
  const ignore = () => undefined;
  let isFirst = true;
  const stream = createWorkerStream(
    { endpoints: `127.0.0.1:${server.ports.grpc}`, queues: ["death"], leaseSeconds: 5 },
    {
      opened() {
        if (isFirst) stream.ready(4, 1, true);
        else void stream.close().then(() => events.emit("closed"));
        isFirst = false;
      },
      tasks: () => stream.reportStart(2),
      ack: ignore,
      startConfirmed: () => stream.move(new QuorumQError("closed", "killed by the test")),
      resultAcks: ignore,
      canceled: ignore,
      lost: ignore,
      refused: (error) => events.emit("error", error),
    },
  );
  stream.connect();
  await closed;
  const runs = await drain("death", 4);
  // The unstarted tasks return before the leases of the others expire.
  assert.deepEqual(runs.slice(0, 2).concat(runs.slice(2).sort()), [
    [2, 1],
    [3, 1],
    [0, 2],
    [1, 2],
  ]);
});

const changes: Record<string, (queue: string, id: string) => Promise<unknown>> = {
  paused: (queue) => client.queues.pause(queue),
  async limited(queue) {
    await client.limits.set(queue, { concurrency: 1 });
    await client.queues.set(queue, { limits: [queue] });
  },
  updated: (_, id) => client.tasks.update(id, { payload: "new" }),
};

for (const [queue, change] of Object.entries(changes)) {
  test(`the start of a buffered task is refused once it is ${queue}`, async () => {
    await enqueue(queue, 1);
    const { id } = await client.tasks.enqueue(queue, "old");
    const events = new EventEmitter();
    const delivered = once(events, "delivered");
    const ignore = () => undefined;
    const stream = createWorkerStream(
      { endpoints: `127.0.0.1:${server.ports.grpc}`, queues: [queue] },
      {
        opened: () => stream.ready(2, 1, true),
        tasks: () => events.emit("delivered"),
        ack: ignore,
        startConfirmed: (count) => events.emit("answered", count),
        resultAcks: ignore,
        canceled: ignore,
        lost: ignore,
        refused: (error) => events.emit("error", error),
      },
    );
    stream.connect();
    await delivered;
    await change(queue, id);
    stream.reportStart(2);
    assert.deepEqual(await once(events, "answered"), [0]);
    while ((await client.queues.get(queue)).leased > 1) await new Promise(setImmediate);
    await stream.close();
  });
}
