import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type {
  CloseCause,
  PeerConnection,
  PeerConnectionEvents,
} from "../../../../src/engine/transport/connection.ts";
import { Dialer } from "../../../../src/engine/transport/dialer.ts";
import { RejectionLog } from "../../../../src/engine/transport/tcp-transport.ts";
import { clusterIds } from "../../../contract/transport-node.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";
import { identityOf } from "./tcp-environment.ts";

const opened = {
  peer: identityOf({ nodeId: "b", storeId: 2, clusterId: clusterIds.one }),
  channel: "control",
  clusterId: clusterIds.one,
} as const;

const lost: CloseCause = { kind: "lost", reset: true, text: "gone" };

/** A dialer that only counts its connections. */
class TestDialer {
  readonly effects = new ManualEffects();
  readonly dials: { readonly events: PeerConnectionEvents; readonly connection: PeerConnection }[] =
    [];
  closed = 0;
  unit = 0;
  readonly dialer = new Dialer({
    timers: this.effects.timers,
    random: { fill: () => undefined, unit: () => this.unit },
    nowMs: () => this.effects.nowMs,
    connect: (events) => {
      const close = () => {
        this.closed++;
      };
      const connection = { close } as unknown as PeerConnection;
      this.dials.push({ events, connection });
      return connection;
    },
    opened: () => undefined,
    closed: () => undefined,
  });

  fail(): void {
    const last = this.dials.at(-1);
    last?.events.closed(last.connection, lost);
  }

  open(): void {
    const last = this.dials.at(-1);
    last?.events.opened(last.connection, opened);
  }

  /** Time from a failure to the next dial, ms. */
  wait(): number {
    const { effects, dials } = this;
    const [before, fromMs] = [dials.length, effects.nowMs];
    while (dials.length === before && effects.nowMs < fromMs + 10_000) effects.advance(1);
    return effects.nowMs - fromMs;
  }
}

test("a peer is redialed with jittered exponential backoff of up to a second", () => {
  for (const [unit, share] of [
    [0, 0.5],
    [0.999_999, 1],
  ] as const) {
    const line = new TestDialer();
    line.unit = unit;
    line.dialer.start();
    const waits = Array.from({ length: 9 }, () => {
      line.fail();
      return line.wait();
    });
    const full = [20, 40, 80, 160, 320, 640, 1000, 1000, 1000];
    assert.deepEqual(
      waits,
      full.map((ms) => ms * share),
    );
  }
});

test("the backoff resets after a long-lived connection, but not after a short one", () => {
  const line = new TestDialer();
  line.dialer.start();
  for (let i = 0; i < 4; i++) {
    line.fail();
    line.wait();
  }
  line.open();
  line.fail();
  assert.equal(line.wait(), 160);
  line.open();
  line.effects.advance(constants.redialSteadyMs);
  line.fail();
  assert.equal(line.wait(), 10);
});

test("a peer that connects to this node is dialed immediately", () => {
  const line = new TestDialer();
  line.dialer.start();
  line.dialer.dialNow();
  assert.equal(line.dials.length, 1);
  for (let i = 0; i < 8; i++) {
    line.fail();
    line.wait();
  }
  line.fail();
  line.dialer.dialNow();
  assert.equal(line.dials.length, 10);
  assert.equal(line.effects.pending, 0);
});

test("a stopped dialer dials no more and leaves nothing open", () => {
  const line = new TestDialer();
  line.dialer.start();
  line.open();
  assert.ok(line.dialer.open !== null);
  line.dialer.stop();
  assert.equal(line.closed, 1);
  assert.equal(line.dialer.open, null);
  line.dialer.start();
  line.fail();
  line.dialer.stop();
  assert.equal(line.effects.pending, 0);
});

test("a rejection is logged once a minute for each address and reason", () => {
  const rejections = new RejectionLog();
  assert.equal(rejections.shouldLog("10.0.0.1", "secret", 0), true);
  assert.equal(rejections.shouldLog("10.0.0.1", "secret", 59_999), false);
  assert.equal(rejections.shouldLog("10.0.0.1", "cluster", 59_999), true);
  assert.equal(rejections.shouldLog("10.0.0.2", "secret", 59_999), true);
  assert.equal(rejections.shouldLog("10.0.0.1", "secret", 60_000), true);
  assert.equal(rejections.shouldLog("10.0.0.1", "secret", 60_001), false);
});

test("spoofed addresses use limited memory, which is freed after a minute", () => {
  const rejections = new RejectionLog();
  let logged = 0;
  for (let i = 0; i < 5_000; i++) if (rejections.shouldLog(`10.0.0.${i}`, "magic", 1)) logged++;
  assert.equal(logged, constants.rejectionLogEntries);
  assert.equal(rejections.shouldLog("10.1.0.1", "magic", 60_001), true);
});
