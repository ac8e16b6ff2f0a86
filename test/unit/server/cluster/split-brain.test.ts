/** When a node that founded a cluster alone may serve. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import {
  bootstrappedAlone,
  type ClusterFile,
} from "../../../../src/engine/storage/cluster-file.ts";
import type { PeerContact } from "../../../../src/engine/transport/transport.ts";
import {
  type SplitBrainDeps,
  SplitBrainGuard,
} from "../../../../src/server/cluster/split-brain.ts";

/** `own` and `empty` are connected nodes, with this node's cluster id and with none. */
type Seen = PeerContact | "own" | "empty";

const clusterId = "1".repeat(32);
const restored = bootstrappedAlone(clusterId, {
  storeId: 1,
  nodeId: "n1",
  raft: "",
  http: "",
  grpc: "",
});

function start(names = ["n2", "n3"], stored: ClusterFile = restored) {
  const node = { file: stored, voters: [1], members: [] as string[] };
  let seen: [string, Seen][] = [];
  const isConnected = (one: Seen) => one === "own" || one === "empty";
  const guard = new SplitBrainGuard({
    nodeId: "n1",
    peers: names.map((nodeId) => ({ nodeId })),
    transport: {
      contacts: () => new Map(seen.map(([name, one]) => [name, isConnected(one) ? "other" : one])),
      peers: () =>
        seen.map(([nodeId, one]) => {
          return { nodeId, connected: isConnected(one), clusterId: one === "own" ? clusterId : "" };
        }),
    },
    shards: [{ group: { reportedMembers: () => node } }],
    logger: { error: () => undefined },
    file: () => node.file,
    save: (file: ClusterFile) => {
      node.file = file;
    },
    members: () => node.members,
  } as unknown as SplitBrainDeps);
  const serves = (peers: Record<string, Seen>) => {
    seen = Object.entries(peers);
    return guard.suspension() === "";
  };
  const setMembers = (...members: string[]) => {
    node.members = members;
    guard.membersChanged();
  };
  return { guard, node, serves, setMembers };
}

describe("a restored node", () => {
  const atStart: readonly [Record<string, Seen>, boolean][] = [
    [{}, false],
    [{ n2: "down" }, false],
    [{ n2: "empty" }, false],
    [{ n2: "foreign", n3: "foreign" }, false],
    [{ n2: "foreign", n3: "down" }, false],
    [{ n2: "foreign", n3: "empty" }, false],
    [{ n2: "other", n3: "other" }, false],
    [{ n2: "down", n3: "other" }, false],
    [{ n2: "down", n3: "down" }, true],
    [{ n2: "empty", n3: "other" }, true],
    [{ n2: "own", n3: "foreign" }, true],
  ];
  for (const [peers, serves] of atStart) {
    test(`${serves ? "serves" : "does not serve"} at its start with ${JSON.stringify(peers)}`, () => {
      assert.equal(start().serves(peers), serves);
    });
  }

  test("serves at once if it is the only configured node", () => {
    assert.ok(start([]).serves({}));
  });

  test("keeps serving when it loses contact, but stops for a node of another cluster", () => {
    const { serves, guard } = start();
    assert.ok(serves({ n2: "down", n3: "down" }));
    assert.ok(serves({ n2: "other", n3: "other" }));
    assert.deepEqual(guard.warnings(), []);
    assert.ok(!serves({ n2: "foreign", n3: "other" }));
    assert.match(guard.warnings()[0]?.text ?? "", /another cluster \(n2\).*--rejoin/);
  });

  test("does not take over while the other cluster is down, even after its own restart", () => {
    const first = start();
    assert.ok(!first.serves({ n2: "foreign", n3: "foreign" }));
    assert.ok(!first.serves({ n2: "down", n3: "down" }));
    const second = start(undefined, first.node.file);
    assert.ok(!second.serves({ n2: "down", n3: "down" }));
    assert.ok(second.serves({ n2: "empty", n3: "down" }));
  });

  test("stops if its learner has moved to another cluster", () => {
    const { serves, setMembers } = start();
    setMembers("n2");
    assert.ok(serves({ n2: "own", n3: "down" }));
    assert.ok(!serves({ n2: "foreign", n3: "foreign" }));
  });

  test("only warns about another cluster once it has other voters", () => {
    const { serves, node, guard } = start(["n2", "n3", "n4", "n5"]);
    node.voters = [1, 2, 3];
    assert.ok(serves({ n4: "foreign" }));
    assert.deepEqual(
      guard.warnings().map(({ kind, about }) => `${kind} ${about}`),
      ["foreign_cluster n4"],
    );
  });

  test("expects each configured node until it has joined, and ignores it after its removal", () => {
    const { guard, setMembers, serves } = start();
    const awaited = () => guard.awaited().map(({ nodeId }) => nodeId);
    setMembers("n2");
    assert.deepEqual(awaited(), ["n3"]);
    setMembers("n2", "n3");
    setMembers();
    assert.deepEqual(awaited(), []);
    assert.ok(serves({ n2: "foreign", n3: "other" }));
  });
});

test("the last member of a bootstrapped cluster serves whatever became of the others", () => {
  const { serves } = start(undefined, { clusterId, initialMembers: restored.initialMembers });
  assert.ok(serves({ n2: "foreign", n3: "foreign" }));
});
