import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { watchConnection } from "../../../../src/clients/typescript/grpc/connection-monitor.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { ManualEffects } from "./manual-effects.ts";

const silenceMs = constants.clientPingMs + constants.clientPingTimeoutMs;

let effects: ManualEffects;
let connection: { bytesRead: number; isCut: boolean; close: () => void };

beforeEach(() => {
  effects = new ManualEffects();
  connection = { bytesRead: 9, isCut: false, close: () => assert.fail("nobody listens") };
  const watched = {
    get bytesRead() {
      return connection.bytesRead;
    },
    destroy() {
      connection.isCut = true;
    },
    once(_event: "close", listener: () => void) {
      connection.close = listener;
    },
  };
  watchConnection(watched, effects);
});

/**
 * Simulates a blocked event loop: no timer fires for `ms`; then the due timers run before any data is
 * read.
 */
function stand(ms: number): void {
  effects.nowMs += ms;
  effects.advance(0);
}

test("a connection that stays silent beyond the ping timeout is destroyed", () => {
  effects.advance(silenceMs - 1);
  assert.equal(connection.isCut, false);
  effects.advance(1);
  assert.equal(connection.isCut, true);
  assert.equal(effects.pending, 0);
});

test("a connection that receives anything is kept", () => {
  for (let i = 0; i < 20; i++) {
    connection.bytesRead += 17;
    effects.advance(constants.clientPingMs);
  }
  assert.equal(connection.isCut, false);
});

test("after a blocked event loop the client reads first and does not blame its node", () => {
  effects.advance(constants.clientPingMs);
  for (let i = 0; i < 5; i++) {
    stand(silenceMs + 1_000);
    assert.equal(connection.isCut, false);
    connection.bytesRead += 17;
  }
});

test("a node that hangs while its client was blocked is noticed at the next check", () => {
  stand(silenceMs + 1_000);
  assert.equal(connection.isCut, false);
  effects.advance(constants.clientIdleCheckMs);
  assert.equal(connection.isCut, true);
});

test("a client that is blocked repeatedly still detects a hung node", () => {
  stand(silenceMs + 1_000);
  assert.equal(connection.isCut, false);
  stand(silenceMs + 1_000);
  assert.equal(connection.isCut, true);
});

test("a closed connection is no longer monitored", () => {
  connection.close();
  assert.equal(effects.pending, 0);
});
