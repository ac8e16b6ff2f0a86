/** How a receiver of a snapshot reacts to a faulty stream. */

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { ByteWriter, DecodeError } from "../../../../src/common/base/bytes.ts";
import { decodeWith } from "../../../../src/common/base/codec.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { shardFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import {
  decodeChunk,
  decodeOffer,
  encodeChunk,
  encodeOffer,
  type SnapshotResponse,
  snapshotResponseCodec,
} from "../../../../src/engine/shard/replication/snapshot-frames.ts";
import { SnapshotReceiver } from "../../../../src/engine/shard/replication/snapshot-receiver.ts";
import type { StoreFile, StoreInstall } from "../../../../src/engine/storage/store-copy.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";
import { quietLogger } from "../transport/tcp-environment.ts";

const leader = toStoreId(1);
const other = toStoreId(2);
const files: readonly StoreFile[] = [
  { name: "000005.ldb", bytes: 6 },
  { name: "000006.ldb", bytes: 0 },
  { name: "CURRENT", bytes: 4 },
];
const offer = { transfer: 9, point: { index: 40, term: 3 }, files } as const;
const last = { transfer: 9, file: 2, at: 0, bytes: Buffer.from("done") } as const;

/** An install that records what was written. */
class Install implements StoreInstall {
  readonly written = new Map<string, string>();
  isFinished = false;
  isDiscarded = false;

  write(file: StoreFile, bytes: Buffer): Promise<void> {
    this.written.set(file.name, (this.written.get(file.name) ?? "") + bytes.toString());
    return Promise.resolve();
  }

  finish(): Promise<void> {
    this.isFinished = true;
    return Promise.resolve();
  }

  discard(): void {
    this.isDiscarded = true;
  }
}

let effects: ManualEffects;
let answers: SnapshotResponse[];
let installs: Install[];
let handedOver: number;
let problem: Error | null;
let check: Promise<void>;
let checking: AbortSignal | null;
let rejection: string;
let receiver: SnapshotReceiver;

beforeEach(() => {
  effects = new ManualEffects();
  answers = [];
  installs = [];
  handedOver = 0;
  problem = null;
  check = Promise.resolve();
  checking = null;
  rejection = "";
  receiver = new SnapshotReceiver({
    link: {
      send: () => true,
      sendKeepalives: () => undefined,
      sendBulk(_to, type, parts) {
        assert.equal(type, shardFrames.snapshotResponse);
        answers.push(decodeWith(snapshotResponseCodec, Buffer.concat(parts)));
        return true;
      },
      whenBulkBelow: () => undefined,
    },
    copier: {
      copy: () => assert.fail("nothing is copied here"),
      install() {
        const install = new Install();
        installs.push(install);
        return install;
      },
    },
    timers: effects.timers,
    logger: quietLogger,
    nextPath: () => "/next",
    rejection: () => rejection,
    hasEntry: () => false,
    prepare: (_path, _point, signal) => {
      checking = signal;
      return problem === null ? check : Promise.reject(problem);
    },
    switchStore: () => {
      handedOver++;
    },
  });
});

function send(file: number, at: number, text: string, from = leader, transfer = 9): void {
  const body = Buffer.concat(encodeChunk({ transfer, file, at, bytes: Buffer.from(text) }));
  receiver.onChunk(from, decodeChunk(body));
}

/** Waits until all writes and their consequences are over. */
function settled(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}

/** Sends a whole snapshot. Its check lasts until the returned function is called. */
async function sendIntoOpenCheck(): Promise<() => void> {
  let checked: () => void = () => assert.fail("it is being checked");
  check = new Promise((resolve) => {
    checked = resolve;
  });
  send(0, 0, "abcdef");
  receiver.onChunk(leader, last);
  await settled();
  return checked;
}

async function expectRejected(reason: RegExp): Promise<void> {
  await settled();
  const answer = answers.at(-1);
  assert.equal(answer?.kind, "rejected");
  assert.match(answer.reason, reason);
  assert.equal(installs.at(-1)?.isDiscarded, true);
  assert.equal(handedOver, 0);
  assert.equal(effects.pending, 0, "no timer is left");
  // the leader may start again
  const before = installs.length;
  problem = null;
  receiver.onOffer(leader, { ...offer, transfer: 10 });
  send(0, 0, "abcdef", leader, 10);
  send(2, 0, "done", leader, 10);
  await settled();
  assert.equal(installs.length, before + 1);
  assert.equal(handedOver, 1);
  assert.equal(answers.at(-1)?.kind, "done");
}

test("accepts a snapshot whose chunks arrive in order, and installs it once", async () => {
  receiver.onOffer(leader, decodeOffer(encodeOffer(offer)));
  send(0, 0, "abc");
  send(0, 3, "def");
  receiver.onChunk(leader, last);
  await settled();
  const [install] = installs;
  assert.equal(install?.written.get("000005.ldb"), "abcdef");
  assert.equal(install?.written.get("CURRENT"), "done");
  assert.equal(install?.isFinished, true);
  assert.equal(install?.isDiscarded, false);
  assert.equal(handedOver, 1);
  assert.deepEqual(
    answers.map(({ kind, chunks }) => `${kind} ${chunks}`),
    ["progress 0", "progress 1", "progress 2", "done 3"],
  );
});

const broken: readonly (readonly [string, () => void])[] = [
  ["a gap", () => send(0, 4, "ef")],
  ["a repeat", () => send(0, 0, "abc")],
  ["more bytes than the file has", () => send(0, 3, "defg")],
  ["a file left out", () => send(2, 0, "done")],
  ["a file that does not exist", () => send(7, 0, "x")],
  ["nothing at all", () => send(0, 3, "")],
];

for (const [what, go] of broken) {
  test(`5.3-09 ${what} ends the transfer; the leader starts again`, async () => {
    receiver.onOffer(leader, offer);
    send(0, 0, "abc");
    go();
    await expectRejected(/out of order/);
  });
}

test("5.3-09 bytes after the last file end the transfer too, even during the check", async () => {
  receiver.onOffer(leader, offer);
  send(0, 0, "abcdef");
  receiver.onChunk(leader, last);
  receiver.onChunk(leader, last);
  await expectRejected(/out of order/);
});

test("5.3-09 chunks of another transfer or another node are ignored", async () => {
  send(0, 0, "abc");
  receiver.onOffer(leader, offer);
  send(0, 0, "xyz", leader, 8);
  send(0, 0, "xyz", other);
  send(0, 0, "abcdef");
  receiver.onChunk(leader, last);
  await settled();
  assert.equal(installs[0]?.written.get("000005.ldb"), "abcdef");
  assert.equal(handedOver, 1);
});

test("5.3-09 a snapshot that does not pass its checks is discarded", async () => {
  receiver.onOffer(leader, offer);
  problem = new Error("a record with a wrong checksum");
  send(0, 0, "abcdef");
  receiver.onChunk(leader, last);
  await expectRejected(/wrong checksum/);
});

test("5.3-09 a transfer without progress is canceled, and its bytes are removed", async () => {
  receiver.onOffer(leader, offer);
  send(0, 0, "abc");
  effects.advance(constants.snapshotIdleMs);
  await expectRejected(/timed out/);
});

test("5.3-09 a snapshot that does not fit on the disk is rejected before a byte is written", () => {
  rejection = "not enough disk space";
  receiver.onOffer(leader, { ...offer, files: [{ name: "000005.ldb", bytes: 2 ** 50 }] });
  assert.deepEqual(
    answers.map(({ kind, reason }) => `${kind} ${reason}`),
    ["rejected not enough disk space"],
  );
  assert.equal(installs.length, 0);
});

test("5.3-09 a new offer ends the transfer before it: only one is kept on disk", async () => {
  receiver.onOffer(leader, offer);
  send(0, 0, "abc");
  receiver.onOffer(leader, { ...offer, transfer: 11 });
  await settled();
  assert.deepEqual(
    installs.map((install) => install.isDiscarded),
    [true, false],
  );
});

test("a new offer waits until the previous one is deleted, because both use the same path", async () => {
  receiver.onOffer(leader, offer);
  // the snapshot is being checked, and is canceled meanwhile
  const checked = await sendIntoOpenCheck();
  receiver.onOffer(leader, { ...offer, transfer: 11 });
  await settled();
  assert.equal(installs.length, 1);
  checked();
  await settled();
  assert.deepEqual(
    installs.map((install) => install.isDiscarded),
    [true, false],
  );
  assert.equal(answers.at(-1)?.transfer, 11);
});

test("the check of a canceled snapshot ends early, so that the next offer does not wait for it", async () => {
  receiver.onOffer(leader, offer);
  check = new Promise((_resolve, reject) => {
    const look = (): void => {
      if (checking?.aborted) reject(new Error("given up"));
      else setImmediate(look);
    };
    setImmediate(look);
  });
  send(0, 0, "abcdef");
  receiver.onChunk(leader, last);
  await settled();
  assert.equal(checking?.aborted, false);
  receiver.onOffer(leader, { ...offer, transfer: 11 });
  await settled();
  await settled();
  assert.equal(answers.at(-1)?.transfer, 11);
  assert.equal(answers.at(-1)?.kind, "progress");
});

test("the sender of a canceled snapshot is notified, so that it does not wait for a response", async () => {
  const refusals = () =>
    answers
      .filter(({ kind }) => kind === "rejected")
      .map(({ transfer, reason }) => [transfer, reason]);
  receiver.onOffer(leader, offer);
  receiver.onOffer(other, { ...offer, transfer: 11 });
  assert.deepEqual(refusals(), [[9, "superseded by another snapshot"]]);
  send(0, 0, "abc", leader, 9);
  assert.deepEqual(refusals().at(-1), [9, "no such transfer"]);
  await settled();
  await receiver.stop();
  assert.deepEqual(refusals().at(-1), [11, "the replica is stopping"]);
});

test("stop resolves only when the current transfer is deleted", async () => {
  receiver.onOffer(leader, offer);
  const checked = await sendIntoOpenCheck();
  let hasStopped = false;
  const stopped = receiver.stop().then(() => {
    hasStopped = true;
  });
  await settled();
  assert.equal(hasStopped, false);
  checked();
  await stopped;
  assert.equal(installs[0]?.isDiscarded, true);
  assert.equal(handedOver, 0);
});

test("5.3-09 an offer with invalid file names or too many files is rejected", () => {
  const names = ["../000005.ldb", "/etc/passwd", "vote", "000005.ldb\0", "", "000006.sst/x"];
  for (const name of names) {
    const bytes = encodeOffer({ ...offer, files: [{ name, bytes: 1 }] });
    assert.throws(() => decodeOffer(bytes), DecodeError, JSON.stringify(name));
  }
  const twice = encodeOffer({ ...offer, files: [...files, ...files] });
  assert.throws(() => decodeOffer(twice), DecodeError);
  const many = new ByteWriter();
  for (const value of [9, 40, 3]) many.u64(value);
  many.varint(constants.snapshotFiles + 1);
  assert.throws(() => decodeOffer(many.finish()), DecodeError);
  const lies = new ByteWriter();
  for (const value of [9, 40, 3]) lies.u64(value);
  lies.varint(constants.snapshotFiles);
  assert.throws(() => decodeOffer(lies.finish()), DecodeError);
});
