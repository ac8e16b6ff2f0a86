import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { StoreCopy, StoreFile } from "../../../../src/engine/storage/store-copy.ts";
import { ShardCopies } from "../../../../src/server/ops/backup/shard-copies.ts";
import type { RemoteShard } from "../../../../src/server/router/remote/remote-shard.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

/** Returns a node that reads shard 0 from another node, whose copy has one file. */
function connect() {
  const effects = new ManualEffects();
  const state = { open: 0, isConnected: true };
  const copy: StoreCopy = {
    files: [{ name: "CURRENT", bytes: 6 }],
    read: async (_, at) => Buffer.from("abcdef").subarray(at),
    close: () => void state.open--,
  };
  const copyStore = async () => {
    state.open++;
    return copy;
  };
  const { timers, random } = effects;
  const noRoutes = { remote: () => null };
  const holder = new ShardCopies({
    timers,
    random,
    routes: noRoutes,
    replicaOf: () => ({ copyStore }),
  });
  const request: RemoteShard["request"] = (kind, body, decode) =>
    new Promise((resolve, reject) => {
      const reply = (parts: readonly Uint8Array[]) => {
        resolve(decode(Buffer.concat(parts)));
        return true;
      };
      const from = toStoreId(1);
      if (state.isConnected) holder.handleRequest({ from, shard: 0, kind, body, reply, reject });
    });
  const routes = { remote: () => ({ request }) as RemoteShard };
  const reader = new ShardCopies({ timers, random, routes, replicaOf: () => null });
  return { effects, state, reader };
}

test("a remote copy stays open while its reader waits, until the reader closes it", async () => {
  const { effects, state, reader } = connect();
  const copy = await reader.open(0);
  effects.advance(600_000);
  const bytes = await copy.read(copy.files[0] as StoreFile, 2, 100);
  assert.equal(bytes.toString(), "cdef");
  copy.close();
  assert.deepEqual([state.open, effects.pending], [0, 0]);
});

test("the copy of a reader that has disconnected expires", async () => {
  const { effects, state, reader } = connect();
  const copy = await reader.open(0);
  state.isConnected = false;
  effects.advance(60_000);
  assert.equal(state.open, 0);
  state.isConnected = true;
  await assert.rejects(copy.read(copy.files[0] as StoreFile, 0, 100), /expired/u);
});
