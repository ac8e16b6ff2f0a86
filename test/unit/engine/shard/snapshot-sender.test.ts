/** When a sender of a snapshot cancels its transfer, so that it can start again. */
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { shardFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import {
  decodeOffer,
  type SnapshotOffer,
} from "../../../../src/engine/shard/replication/snapshot-frames.ts";
import {
  SnapshotPacer,
  SnapshotSender,
} from "../../../../src/engine/shard/replication/snapshot-sender.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";
import { quietLogger } from "../transport/tcp-environment.ts";

const member = toStoreId(2);

let effects: ManualEffects;
let offers: SnapshotOffer[];
let ended: boolean[];
let sender: SnapshotSender;
let heldBy: unknown;
const captured = Promise.resolve();

beforeEach(() => {
  effects = new ManualEffects();
  offers = [];
  ended = [];
  sender = new SnapshotSender({
    link: {
      send: () => true,
      sendKeepalives: () => undefined,
      sendBulk(_to, type, parts) {
        const body = Buffer.concat(parts);
        if (type === shardFrames.snapshotOffer) offers.push(decodeOffer(body));
        return true;
      },
      whenBulkBelow: () => undefined,
    },
    commit: {
      betweenWrites: (action) => {
        heldBy = action();
      },
    },
    copier: {
      copy: () => ({
        captured,
        files: [{ name: "CURRENT", bytes: 4 }],
        read: () => Promise.resolve(Buffer.from("done")),
        close: () => undefined,
      }),
      install: () => assert.fail("nothing is received here"),
    },
    storePath: "/store",
    timers: effects.timers,
    random: effects.random,
    logger: quietLogger,
    savedPoint: () => ({ index: 40, term: 3 }),
    offered: () => undefined,
    finished: (_to, ok) => ended.push(ok),
  });
});

test("writes wait until the copy is captured", () => {
  sender.send(member);
  assert.equal(heldBy, captured);
});

test("an offer without a response is soon canceled: the member's replica may have just started", () => {
  sender.send(member);
  effects.advance(constants.snapshotOfferMs - 1);
  assert.deepEqual(ended, []);
  effects.advance(1);
  assert.deepEqual(ended, [false]);
  assert.ok(sender.send(member), "the next one may begin");
  assert.equal(offers.length, 2);
});

test("repeated failures are a refusal, which slows the attempts and ends with an acceptance", () => {
  const respond = (kind: "rejected" | "progress") => {
    assert.ok(sender.send(member));
    sender.onResponse(member, {
      transfer: offers.at(-1)?.transfer ?? 0,
      kind,
      chunks: 0,
      reason: "no",
    });
    return sender.status().refusals;
  };
  const refusals = [{ storeId: member, reason: "no", isCostly: false }];
  assert.deepEqual(
    [1, 2, 3].map(() => respond("rejected")),
    [[], [], refusals],
  );
  assert.equal(sender.send(member), false);
  effects.advance(constants.snapshotRetryMs);
  assert.deepEqual(respond("progress"), []);
  assert.deepEqual(sender.status().transfer, { sentBytes: 0, totalBytes: 4 });
});

test("an accepted transfer is canceled only after a long timeout", () => {
  sender.send(member);
  const transfer = offers[0]?.transfer ?? 0;
  sender.onResponse(member, { transfer, kind: "progress", chunks: 0, reason: "" });
  effects.advance(constants.snapshotIdleMs - 1);
  assert.deepEqual(ended, []);
  effects.advance(1);
  assert.deepEqual(ended, [false]);
});

test("the chunks of all transfers share one rate, and an idle period earns no burst", () => {
  const pacer = new SnapshotPacer(effects, () => 1_000);
  effects.advance(10_000);
  let sent = 0;
  for (let i = 0; i < 3; i++) pacer.schedule(500, () => sent++);
  const counts = [0, 499, 1, 500].map((ms) => {
    effects.advance(ms);
    return sent;
  });
  assert.deepEqual(counts, [1, 1, 2, 3]);
});
