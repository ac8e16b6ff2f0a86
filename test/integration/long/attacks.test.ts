/**
 * The hostile frames of ../attacks.test.ts at full size, which must not block the event loop. The
 * test only connects to its own servers on loopback.
 */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { parseTaskId } from "../../../src/common/base/task/id.ts";
import {
  createFrames,
  fieldFrames,
  newQueues,
  resultFrames,
  sized,
} from "../attacks/hostile-frames.ts";
import {
  fetchJson,
  iterationMsMax,
  longestIterations,
  RawStream,
  targetEnv,
  tokens,
} from "../attacks/target.ts";
import { Cluster } from "../cluster/cluster.ts";
import { type Env, makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
const env = targetEnv(directory.path, "lone");
let server: Server;

before(async () => {
  server = await startServer(`${directory.path}/lone`, env);
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Sends a frame and waits for the response or the end of the stream. */
async function send(port: number, service: "producer" | "worker", frame: Buffer) {
  const stream = new RawStream(port, service, tokens.attacker);
  assert.ok(await stream.next(), "a hello gets a response");
  stream.send(frame);
  const response = await stream.next();
  stream.close();
  return response;
}

async function attackWithFrames({ url, pid, ports }: Server, probe: Env): Promise<void> {
  const port = ports.grpc;
  // A tenant without competition gets longer time slices, so a second tenant is needed.
  await fetchJson(url, "/v1/tasks", { queue: "calm", payload: 1 }, 202);
  // Warm up: Node compiles code on first use, whichever client triggers it.
  for (const [service, frames] of [
    ["producer", createFrames],
    ["worker", resultFrames],
  ] as const) {
    for (const make of Object.values(frames)) await send(port, service, make(0.001));
  }
  await longestIterations(pid, probe);
  const all = [
    ...Object.entries(createFrames).map((one) => [...one, "producer", true] as const),
    ...Object.entries(resultFrames).map((one) => [...one, "worker", true] as const),
    ...Object.entries(fieldFrames).map((one) => [...one, "producer", false] as const),
  ];
  const slow: string[] = [];
  for (const [name, make, service, isAnswered] of all) {
    const response = await send(port, service, make());
    assert.equal(response !== null, isAnswered, name);
    const iterations = await longestIterations(pid, probe);
    console.log(`${name}: longest iterations ${iterations.slice(0, 3).join(", ")} ms`);
    if ((iterations[0] ?? 0) > iterationMsMax())
      slow.push(`${name}: ${iterations.slice(0, 5).join(", ")} ms`);
  }
  assert.deepEqual(slow, []);
}

describe("a single node", () => {
  test("processes frames of half a million items in event-loop iterations of at most 20 ms", async () => {
    await attackWithFrames(server, env);
  });

  test("creates tasks even if clients have taken the next ids", async () => {
    const stream = new RawStream(server.ports.grpc, "producer", tokens.attacker);
    await stream.next();
    const { id } = (await fetchJson(server.url, "/v1/tasks", { queue: "a", payload: 1 }, 202)) as {
      readonly id: string;
    };
    const guess = Buffer.alloc(16);
    assert.ok(parseTaskId(id, guess));
    const task = sized(1, Buffer.concat([sized(2, "b"), sized(3, "1")]));
    for (let round = 0; round < 100; round++) {
      // The first block key of each of the next milliseconds, as far as an id reveals it.
      for (let ms = 0; ms < 20; ms++) {
        guess.writeUIntBE(Date.now() + ms, 0, 6);
        guess.writeUInt16BE(0x7000, 6);
        stream.send(sized(3, Buffer.concat([task, sized(20, guess)])));
      }
      assert.ok(await stream.next());
      await fetchJson(server.url, "/v1/tasks", { queue: "a", payload: 1 }, 202);
    }
    stream.close();
  });
});

test("a tenant that keeps creating queues leaves capacity for others", async () => {
  for (let i = 0; i < 4; i++) {
    assert.ok(await send(server.ports.grpc, "producer", newQueues(`names-${i}`, 50_000)));
  }
  const body = { queue: "one-more", payload: 1 };
  await fetchJson(server.url, "/v1/tasks", body, 503, tokens.attacker);
  await fetchJson(server.url, "/v1/tasks", body, 202);
});

/** Starts nodes. @returns the leader, and the environment that measures its event loop */
async function startTarget(name: string, nodes: number) {
  const envOf = (id: string) => targetEnv(directory.path, `${name}-${id}`);
  const cluster = await Cluster.start({ nodes, env: envOf(""), envOf });
  return cluster.until("a leader", async () => {
    for (const { id, url, server: leader } of cluster.nodes) {
      if (leader && (await groupOf(url)).isLeader) return { cluster, leader, probe: envOf(id) };
    }
    return null;
  });
}

test("three nodes keep their leader and a responsive event loop during such frames", {
  timeout: 120_000,
}, async (t) => {
  const { cluster, leader, probe } = await startTarget("frames", 3);
  t.after(() => cluster.stop());
  const { term } = await groupOf(leader.url);
  await attackWithFrames(leader, probe);
  assert.equal((await groupOf(leader.url)).term, term, "no election");
});

async function groupOf(url: string) {
  const { groups } = (await fetchJson(url, "/v1/raft/status", null, 200)) as {
    readonly groups: readonly [{ readonly term: number; readonly isLeader: boolean }];
  };
  return groups[0];
}
