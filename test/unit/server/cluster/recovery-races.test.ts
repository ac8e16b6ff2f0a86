/** The cluster changes while a recovery waits for shard 0. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { blankAnnouncement } from "../../../../src/server/cluster/placement/cluster-map.ts";
import { initialTable } from "../../../../src/server/cluster/placement/planner.ts";
import {
  incarnationOf,
  type PlacementTable,
} from "../../../../src/server/cluster/placement/table.ts";
import {
  RecoveryAgent,
  type RecoveryAgentDeps,
} from "../../../../src/server/cluster/recovery/agent.ts";
import { beginIncarnations } from "../../../../src/server/cluster/recovery/plan.ts";
import {
  RecoveryService,
  type RecoveryServiceDeps,
} from "../../../../src/server/cluster/recovery/service.ts";

const ids = [1, 3, 5].map(toStoreId);
const [self, other] = ids as [StoreId, StoreId];
const nodes = ids.map((storeId) => ({
  storeId,
  nodeId: `n${storeId}`,
  raft: "",
  http: "",
  grpc: "",
}));
const table = { ...initialTable(nodes, 2, 3, "c"), version: 4 };
const source = {
  source: "empty",
  follows: 0,
  lastIndex: 0,
  lastTerm: 0,
  lastWriteMs: 0,
  completeMs: 0,
} as const;
const begun = { ...source, shard: 1, firstVoter: other, nodeId: "n3", beganMs: 0, minToken: 0 };
const recovered = beginIncarnations(table, 5, [begun], { announcementOf: () => null });

/** Recovers shard 1 from a backup. `meanwhile` runs between the inspection and the commit. */
function recover(meanwhile: (world: { table: PlacementTable; led: number[] }) => void) {
  const world = { table, led: [0] };
  const staged = new Set<number>();
  const announcementOf = (id: StoreId) => {
    const led = world.led.map((shard) => ({ shard, term: 1, reachedVersion: 0 }));
    return id === self ? { ...blankAnnouncement, led } : null;
  };
  const read = async () => {
    if (staged.size > 0) meanwhile(world);
    return world.table;
  };
  const inspection = { replica: null, connected: [], isLed: false, reserved: 0 };
  const backup = { shard: 1, kvPath: "", last: { index: 9, term: 1 }, wallMs: 1 };
  const service = new RecoveryService({
    clock: { wallMs: () => 0 },
    network: {
      cluster: { self: { storeId: self } },
      map: Object.assign(world, { announcementOf, adopt: () => undefined }),
      store: { read, write: () => assert.fail("the recovery is committed") },
      startupCheck: { suspension: () => "" },
    },
    agent: {
      ask: async (_id: StoreId, _shard: number, { kind }: { kind: string }) =>
        kind === "inspect" ? inspection : ids.slice(1),
    },
    stores: { stage: staged.add.bind(staged), unstage: staged.delete.bind(staged) },
    unpack: (_backup: string, _shards: number[], use: (all: object[]) => unknown) => use([backup]),
  } as unknown as RecoveryServiceDeps);
  return { staged, done: service.recover({ backup: "/backup", acceptLoss: true, minToken: 0 }) };
}

test("a shard that regains its leader before the commit is not recovered", async () => {
  await assert.rejects(recover(({ led }) => led.push(1)).done, /shard 1 has a leader/u);
});

test("the loser of two operators deletes its copy of the backup", async () => {
  const { staged, done } = recover((world) => {
    world.table = recovered;
  });
  await assert.rejects(done, /the placement has changed/u);
  assert.equal(staged.size, 0);
});

test("a copy of the backup is kept while a commit may still use it", async () => {
  const { staged, done } = recover(() => {
    throw new QueueError("unknown_outcome", "shard 0 fails over");
  });
  await assert.rejects(done, /fails over/u);
  assert.equal(staged.size, 1);
});

test("a first voter leaves its replica alone if its recovery loses while it reads the settings", async () => {
  const map: { table: PlacementTable } = { table: recovered };
  const agent = new RecoveryAgent({
    clock: { wallMs: () => 0 },
    network: { map, view: { leaderOf: () => ({ storeId: other }) } },
    stores: { continueAlone: () => assert.fail("the replica is rewritten") },
  } as unknown as RecoveryAgentDeps);
  const ask = async () => {
    map.table = { ...table, version: 9 };
  };
  await Object.assign(agent, { ask }).continueAlone(incarnationOf(recovered, 1) ?? assert.fail());
});
