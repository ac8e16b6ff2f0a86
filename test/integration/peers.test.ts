/**
 * Short runs of the peers of `bench/peers.ts` that are installed. Each run must lose no task, and
 * leave neither processes nor files. Rates are not checked.
 */
import assert from "node:assert/strict";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { before, describe, type TestContext, test } from "node:test";
import { buildLoad } from "../../bench/load-build.ts";
import { bullmq } from "../../bench/peers/bullmq.ts";
import { nats } from "../../bench/peers/nats.ts";
import { type Peer, PeerMissingError } from "../../bench/peers/peer.ts";
import { rabbitmq } from "../../bench/peers/rabbitmq.ts";
import { type Prerequisite, requires } from "../prerequisites.ts";
import { makeDirectory } from "./process.ts";

const period = { warmupMs: 500, measureMs: 2_000 };
const machineNoise = /the machine was (busy|paused)/;

describe("bench/peers.ts", () => {
  before(() => buildLoad());

  for (const peer of [nats, rabbitmq, bullmq]) {
    for (const nodes of peer === bullmq ? [1] : [1, 3]) {
      test(`${peer.name}, nodes: ${nodes}`, requires(installed(peer)), (t) =>
        measureShortly(t, peer, nodes),
      );
    }
  }
});

function installed(peer: Peer): Prerequisite {
  try {
    return { name: peer.name, isPresent: peer.version() !== "" };
  } catch (error) {
    if (error instanceof PeerMissingError) return { name: error.message, isPresent: false };
    throw error;
  }
}

async function measureShortly(t: TestContext, peer: Peer, nodes: number): Promise<void> {
  assert.match(peer.version(), /\d+\.\d+\.\d+/);
  const directory = makeDirectory();
  t.after(() => directory.remove());
  const variants = peer.variants({ folder: directory.path, nodes, period });
  assert.ok(variants.length > 0);
  // the scenarios differ only in the client, so a cluster needs just one of them
  for (const { measure, durability } of nodes === 1 ? variants : variants.slice(0, 1)) {
    const measurement = await measure();
    const problems = measurement.problems.filter((text) => !machineNoise.test(text));
    assert.deepEqual(problems, [], measurement.label);
    assert.ok((measurement.throughput?.endToEnd.count ?? 0) > 0, measurement.label);
    assert.equal(measurement.durability, durability);
    assert.deepEqual(readdirSync(directory.path), [], "the peer's directory is removed");
    assert.deepEqual(processesIn(directory.path), [], "the peer's processes have ended");
  }
}

/** Command lines of processes that were started with the folder's name, or run in it. */
function processesIn(folder: string): string[] {
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      try {
        const line = readFileSync(`/proc/${pid}/cmdline`, "latin1").replaceAll("\0", " ");
        const isThere = `${line} ${readlinkSync(`/proc/${pid}/cwd`)}`.includes(folder);
        return isThere ? [line] : [];
      } catch {
        return []; // the process has exited meanwhile
      }
    });
}
