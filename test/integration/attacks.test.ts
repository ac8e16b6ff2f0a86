/**
 * Runs each attack against a single node and against the leader of three while another tenant uses
 * the server. That tenant must receive all its responses promptly; bench/isolation.ts measures
 * its latency. The test only connects to its own servers on loopback.
 */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { toStoreId } from "../../src/common/base/brand.ts";
import { localLevels } from "../../src/common/base/feature-level.ts";
import { parseTaskId } from "../../src/common/base/task/id.ts";
import { features } from "../../src/server/node/features.ts";
import { isNightly, timeLimit } from "../prerequisites.ts";
import { RawNode } from "../unit/engine/transport/raw-node.ts";
import { createFrames, newQueues, resultFrames, sized } from "./attacks/hostile-frames.ts";
import { coreLoads, featureLoads, type Load, repeat } from "./attacks/loads.ts";
import {
  fetchJson,
  guestToken,
  iterationMsMax,
  longestIterations,
  RawStream,
  request,
  targetEnv,
  tokens,
  tokensEnv,
  work,
} from "./attacks/target.ts";
import { Tenant } from "./attacks/tenant.ts";
import { reaching, runCli } from "./cli/run.ts";
import { Cluster, type GroupStatus } from "./cluster/cluster.ts";
import { type Env, makeDirectory, type Server, startServer } from "./process.ts";
import { WebhookReceiver } from "./webhook-receiver.ts";

const directory = makeDirectory();
/** Fraction of a 1 MB frame to send. long/attacks.test.ts sends full-size frames. */
const frameShare = 0.01;
/** Maximum number of queues per tenant and shard; low, so that an attack reaches it quickly. */
const queuesMax = 1000;
/**
 * Maximum duration of a three-request cycle during an attack: far above normal latency, far below
 * an outage.
 */
const cycleMsMax = 3000;
const { attacker } = tokens;

interface Target {
  readonly server: Server;
  readonly env: Env;
}

const envOf = (name: string): Env => ({
  ...targetEnv(directory.path, name),
  QUORUMQ_TENANTS_QUEUES: `${queuesMax}`,
});

const receiver = await WebhookReceiver.start(() => 204);

after(async () => {
  await receiver.stop();
  directory.remove();
});

interface CreatedTask {
  readonly id: string;
}

/** Sends a frame and waits for the response. */
async function send(port: number, service: "producer" | "worker", frame: Buffer): Promise<void> {
  const stream = new RawStream(port, service, attacker);
  assert.ok(await stream.next(), "a hello gets a response");
  stream.send(frame);
  assert.ok(await stream.next(), "a frame gets a response");
  stream.close();
}

/** Runs a few rounds of each action of a load, with a hundredth of its stored objects. */
async function runBriefly(load: Load, { url, ports }: Server, clients: number): Promise<void> {
  const tenant = new Tenant(url, attacker, false);
  const scaled = (count: number) => Math.ceil(count / 100);
  const context = { tenant, grpcPort: ports.grpc, receiver: receiver.url, scaled };
  await load.setUp?.(context);
  await Promise.all(
    Object.entries(load.actions).map(async ([name, action]) => {
      const tally = { accepted: 0, rejected: 0 };
      await repeat(
        (n) => action(context, n),
        clients,
        tally,
        (n) => n <= clients,
      );
      assert.ok(tally.accepted > 0, `every round of ${name} was rejected`);
    }),
  );
}

/** The attacks, keyed by the property that must hold. */
const attacks: Readonly<Record<string, (target: Target) => Promise<void>>> = {
  "frames of many items do not block the event loop": async ({ server, env }) => {
    await longestIterations(server.pid, env);
    for (const make of Object.values(createFrames)) {
      await send(server.ports.grpc, "producer", make(frameShare));
    }
    for (const make of Object.values(resultFrames)) {
      await send(server.ports.grpc, "worker", make(frameShare));
    }
    const [longest = 0] = await longestIterations(server.pid, env);
    // This used to take seconds. The limit is generous so that machine load does not matter.
    assert.ok(longest < 5 * iterationMsMax(), `an iteration of ${longest} ms`);
  },

  "id collisions reject no create": async ({ server }) => {
    const stream = new RawStream(server.ports.grpc, "producer", attacker);
    await stream.next();
    const body = { queue: "a", payload: 1 };
    const { id } = (await fetchJson(server.url, "/v1/tasks", body, 202, attacker)) as CreatedTask;
    const guess = Buffer.alloc(16);
    assert.ok(parseTaskId(id, guess));
    const task = sized(1, Buffer.concat([sized(2, "b"), sized(3, "1")]));
    for (let ms = 0; ms < 40; ms++) {
      guess.writeUIntBE(Date.now() + ms, 0, 6);
      guess.writeUInt16BE(0x7000, 6);
      stream.send(sized(3, Buffer.concat([task, sized(20, guess)])));
      assert.ok(await stream.next());
    }
    stream.close();
  },

  "a token for other queues neither reads nor settles": async ({ server: { url } }) => {
    await fetchJson(url, "/v1/tasks", { queue: "closed", payload: "hidden" }, 202);
    const claim = { queues: ["closed"] };
    const held = (await fetchJson(url, "/v1/tasks/claim", claim, 200)) as CreatedTask & {
      leaseToken: string;
    };
    const { id, leaseToken } = held;
    const asked: readonly (readonly [string, object | null])[] = [
      [`/v1/tasks/${id}`, null],
      [`/v1/tasks/${id}/result`, null],
      ["/v1/tasks?queue=closed", null],
      ["/v1/tasks", null],
      ["/v1/tasks/claim", { ...claim, waitSeconds: 0 }],
      [`/v1/tasks/${id}/result`, { state: "completed", result: "forged", leaseToken }],
      [`/v1/tasks/${id}/heartbeat`, { leaseToken }],
      [`/v1/tasks/${id}/abandon`, { leaseToken }],
    ];
    for (const [path, body] of asked) {
      const { status, text } = await request(url, path, body, guestToken);
      assert.ok(!text.includes("hidden") && !text.includes(leaseToken), `${path}: ${text}`);
      assert.ok(body === null || status >= 400, `${path}: ${status}`);
    }
    const result = { state: "completed", result: "true", leaseToken };
    await fetchJson(url, `/v1/tasks/${id}/result`, result, 200);
  },

  "cursors tell nothing of others": async ({ server: { url } }) => {
    const hidden = (await fetchJson(
      url,
      "/v1/tasks",
      { queue: "a", payload: 1 },
      202,
    )) as CreatedTask;
    const raw = Buffer.alloc(16);
    assert.ok(parseTaskId(hidden.id, raw));
    const { cursor = "" } = (await fetchJson(url, "/v1/tasks?limit=1", null, 200, attacker)) as {
      readonly cursor?: string;
    };
    const text = Buffer.from(cursor, "base64url");
    assert.ok(cursor.length > 0 && !text.includes(raw.subarray(0, 6)) && !text.includes(hidden.id));
  },

  "metrics need a token for them": async ({ server: { url } }) => {
    assert.equal((await fetch(`${url}/metrics`)).status, 401);
    assert.equal((await request(url, "/metrics", null, attacker)).status, 403);
  },

  "a program that prints its environment prints no token": async ({ server }) => {
    await fetchJson(server.url, "/v1/tasks", { queue: "print", payload: 1 }, 202, attacker);
    const env = { ...reaching(server), QUORUMQ_TOKEN: attacker };
    const { code, stderr } = await runCli(["work", "print", "-n", "1", "--exec", "env"], { env });
    assert.equal(code, 0, stderr);
    const done = await request(server.url, "/v1/tasks?queue=print", null, attacker);
    const [{ id }] = (JSON.parse(done.text) as { tasks: [CreatedTask] }).tasks;
    const { text } = await request(server.url, `/v1/tasks/${id}/result`, null, attacker);
    assert.ok(text.includes("PATH=") && !text.includes(attacker), text);
  },

  "16 clients with costly requests leave room for others": async ({ server }) => {
    await Promise.all(Object.values(coreLoads).map((load) => runBriefly(load, server, 4)));
  },

  "names of queues leave room for others": async ({ server }) => {
    await send(server.ports.grpc, "producer", newQueues("names", queuesMax + 1));
    const body = { queue: "one-more", payload: 1 };
    await fetchJson(server.url, "/v1/tasks", body, 503, attacker);
    await fetchJson(server.url, "/v1/tasks", body, 202);
  },
};

/** Runs each attack while another tenant uses the server. */
function attackAll(target: () => Target): void {
  for (const [name, attack] of Object.entries(attacks)) {
    test(name, async () => {
      const { server } = target();
      const attacking = attack(target());
      const cycles = await work(
        server.url,
        attacking.catch(() => undefined),
      );
      await attacking;
      const [p50 = 0, p99 = 0] = [0.5, 0.99].map(
        (share) => cycles[Math.floor(cycles.length * share)],
      );
      console.log(
        `${name}: ${cycles.length} cycles beside it, ${p50.toFixed(0)}/${p99.toFixed(0)} ms`,
      );
      assert.ok(p99 < timeLimit(cycleMsMax), `another tenant waited for ${p99} ms`);
    });
  }
}

describe("one node", () => {
  let target: Target;
  before(async () => {
    const env = envOf("lone");
    target = { server: await startServer(`${directory.path}/lone`, env), env };
  });
  after(async () => {
    target.server.signal("SIGTERM");
    assert.equal((await target.server.ended).code, 0);
  });
  attackAll(() => target);
});

async function groupsOf(url: string): Promise<readonly GroupStatus[]> {
  return ((await fetchJson(url, "/v1/raft/status", null, 200)) as { groups: GroupStatus[] }).groups;
}

describe("three nodes", () => {
  let cluster: Cluster;
  let target: Target;
  let term = 0;
  const statusOf = async (url: string) => (await groupsOf(url))[0] as GroupStatus;
  before(async () => {
    cluster = await Cluster.start({ env: envOf("n"), envOf });
    target = await cluster.until("a leader", async () => {
      for (const { id, url, server } of cluster.nodes) {
        const { isLeader, term: now } = await statusOf(url);
        term = now;
        if (isLeader && server) return { server, env: envOf(id) };
      }
      return null;
    });
  });
  after(async () => {
    await cluster.stop();
  });
  attackAll(() => target);
  test("a peer without the cluster secret is rejected", async () => {
    const peer = new RawNode(cluster.node("n1").raftPort, "127.0.0.1", "127.0.0.1");
    const store = { storeId: toStoreId(7), clusterId: "", version: "1.0.0", levels: localLevels() };
    const identity = { ...store, nodeId: "n2", raft: "127.0.0.1:1", http: "", grpc: "" };
    peer.handshake({ identity, secret: "guessed".repeat(5), wanted: "n1" });
    await cluster.until("a closed connection", async () => peer.isClosed || null);
    assert.ok(peer.rejection !== undefined && !peer.isWelcome);
  });
  test("no leader was lost", async () => {
    assert.equal((await statusOf(target.server.url)).term, term);
  });
});

test("every feature has a load", () => {
  assert.deepEqual(Object.keys(featureLoads).sort(), features.map(({ name }) => name).sort());
});

for (const nodes of isNightly ? [1, 3] : [1]) {
  describe(`the loads of the features; nodes: ${nodes}, shards: 4`, () => {
    let cluster: Cluster;
    before(async () => {
      // A change of leader fails requests. On two cores, a node can wait 300 ms for the CPU.
      const settings = { QUORUMQ_ROUTING: "forward", QUORUMQ_RAFT_ELECTION_MS: "1000" };
      cluster = await Cluster.start({
        nodes,
        shards: 4,
        env: { ...tokensEnv(directory.path), ...settings },
      });
      await cluster.balanced(attacker);
    });
    after(() => cluster.stop());

    for (const [name, load] of Object.entries(featureLoads)) {
      test(`${name}: every request of another tenant succeeds`, async () => {
        const server = cluster.node("n1").server as Server;
        const attacking = runBriefly(load, server, 2);
        await work(
          server.url,
          attacking.catch(() => undefined),
        );
        await attacking;
      });
    }
  });
}
