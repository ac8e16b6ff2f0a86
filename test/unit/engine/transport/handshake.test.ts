import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import {
  createAcceptHandshake,
  createDialHandshake,
  type Handshake,
  type HandshakeDeps,
  type HandshakeMessage,
  type HandshakeStep,
  nonceBytes,
  transportFrames,
} from "../../../../src/engine/transport/handshake.ts";
import { clusterIds } from "../../../contract/transport-node.ts";
import { iterations } from "../../../prerequisites.ts";
import { identityOf, secret } from "./tcp-environment.ts";

const a = identityOf({ nodeId: "a", storeId: 1, clusterId: clusterIds.one });
const b = identityOf({ nodeId: "b", storeId: 2, clusterId: "" });

let nonces = 0;

function depsOf(identity: typeof a, own = secret): HandshakeDeps {
  return {
    nonce: () => Buffer.alloc(nonceBytes, ++nonces),
    identity: () => identity,
    secrets: () => [own],
    checkPeer: (_peer, isExpected) => (isExpected ? null : "node"),
  };
}

interface Exchange {
  readonly dialer: HandshakeStep | null;
  readonly acceptor: HandshakeStep | null;
  /** Messages of both sides, in order. */
  readonly messages: readonly HandshakeMessage[];
}

/** @param change - how the network alters a message */
function runHandshake(
  dialer: Handshake,
  acceptor: Handshake,
  change: (message: HandshakeMessage, place: number) => HandshakeMessage = (message) => message,
): Exchange {
  const messages: HandshakeMessage[] = [];
  const last: { dialer: HandshakeStep | null; acceptor: HandshakeStep | null } = {
    dialer: null,
    acceptor: null,
  };
  let message = dialer.opening;
  for (let turn = 0; message !== null; turn++) {
    const carried = change(message, messages.length);
    messages.push(carried);
    const receiver = turn % 2 === 0 ? acceptor : dialer;
    const step: HandshakeStep = receiver.receive(carried.type, carried.body);
    if (turn % 2 === 0) last.acceptor = step;
    else last.dialer = step;
    message = "message" in step ? step.message : null;
  }
  return { ...last, messages: messages };
}

const dial = (deps = depsOf(b), wanted = "a") => createDialHandshake(deps, "bulk", wanted);
const accept = (deps = depsOf(a)) => createAcceptHandshake(deps);

test("two nodes learn each other's identity, and the channel", () => {
  const { dialer, acceptor, messages } = runHandshake(dial(), accept());
  assert.deepEqual(
    messages.map(({ type }) => type),
    [
      transportFrames.hello,
      transportFrames.challenge,
      transportFrames.introduction,
      transportFrames.welcome,
    ],
  );
  assert.ok(dialer?.kind === "done" && acceptor?.kind === "done");
  assert.deepEqual(dialer.peer, a);
  assert.deepEqual(acceptor.peer, b);
  assert.equal(acceptor.channel, "bulk");
  assert.equal(dialer.clusterId, "");
  assert.equal(acceptor.clusterId, clusterIds.one);
});

test("a node announces its version and its feature levels", () => {
  const peers = [
    { version: "1.2.3", levels: localLevels() },
    { version: "1.2.3", levels: { reads: 2, allows: 2 } },
    { version: "1.2.3+arm", levels: { reads: 12, allows: 1 } },
    { version: "", levels: { reads: 2, allows: 2 } },
  ];
  for (const program of peers) {
    const { acceptor } = runHandshake(dial(depsOf({ ...b, ...program })), accept());
    assert.ok(acceptor?.kind === "done");
    assert.deepEqual(acceptor.peer, { ...b, ...program });
  }
});

test("a node that has not proved the secret receives only a nonce", () => {
  const { messages } = runHandshake(dial(depsOf(b, "no such secret")), accept());
  assert.deepEqual(
    messages.map(({ type }) => type),
    [
      transportFrames.hello,
      transportFrames.challenge,
      transportFrames.introduction,
      transportFrames.rejection,
    ],
  );
  assert.equal(messages[1]?.body.length, nonceBytes);
});

test("an acceptor without the secret is rejected", () => {
  const stranger = createAcceptHandshake(depsOf(a, "no such secret"));
  // a node that accepts every proof
  const lenient: Handshake = {
    opening: null,
    receive(type, body) {
      const step = stranger.receive(type, body);
      if (step.kind !== "reject") return step;
      return { kind: "reply", message: { type: transportFrames.welcome, body: Buffer.alloc(200) } };
    },
  };
  const { dialer } = runHandshake(dial(), lenient);
  assert.deepEqual(dialer, { kind: "reject", reason: "secret", message: null });
});

test("a message of one handshake is invalid in another one, and when sent back to its sender", () => {
  const old = runHandshake(dial(), accept()).messages;
  for (const place of [0, 1, 2, 3]) {
    const { dialer, acceptor } = runHandshake(dial(), accept(), (message, at) =>
      at === place ? (old[place] ?? message) : message,
    );
    const isDone = dialer?.kind === "done" && acceptor?.kind === "done";
    assert.equal(isDone, false, `message ${place}`);
  }
  // an acceptor's own proof, sent back to it as a dialer's
  const [hello, , , welcome] = runHandshake(dial(depsOf(b), "a"), accept(depsOf(a))).messages;
  const mirror = accept(depsOf(a));
  mirror.receive(transportFrames.hello, hello?.body ?? Buffer.alloc(0));
  const step = mirror.receive(transportFrames.introduction, welcome?.body ?? Buffer.alloc(0));
  assert.ok(step.kind === "reject" && step.reason === "secret");
});

test("a handshake with any changed bit fails for at least one side", async () => {
  const bytes = runHandshake(dial(), accept()).messages.map(({ body }) => body.length);
  const places = fc.integer({ min: 0, max: 3 }).chain((place) =>
    fc.record({
      place: fc.constant(place),
      at: fc.integer({ min: 0, max: (bytes[place] ?? 1) - 1 }),
      bit: fc.integer({ min: 0, max: 7 }),
    }),
  );
  await fc.assert(
    fc.property(places, ({ place, at, bit }) => {
      const { dialer, acceptor } = runHandshake(dial(), accept(), (message, index) => {
        if (index !== place) return message;
        const body = Buffer.from(message.body);
        body[at] = (body[at] as number) ^ (1 << bit);
        return { ...message, body };
      });
      assert.ok(dialer?.kind !== "done" || acceptor?.kind !== "done");
      // the receiver of the changed message rejects first, so that no node is mistaken for another
      for (const step of [dialer, acceptor]) {
        if (step?.kind === "done") assert.ok(["a", "b"].includes(step.peer.nodeId));
      }
    }),
    { numRuns: iterations(2_000) },
  );
});

test("arbitrary bytes as a message are rejected, without another effect", async () => {
  const message = fc.record({
    type: fc.integer({ min: 235, max: 255 }),
    body: fc.uint8Array({ maxLength: 200 }).map((bytes) => Buffer.from(bytes)),
  });
  await fc.assert(
    fc.property(fc.array(message, { maxLength: 4 }), fc.boolean(), (messages, isOutbound) => {
      const handshake = isOutbound ? dial() : accept();
      for (const { type, body } of messages) {
        assert.notEqual(handshake.receive(type, body).kind, "done");
      }
    }),
    { numRuns: iterations(2_000) },
  );
});

test("messages out of order are rejected", () => {
  const [hello, challenge, introduction, welcome] = runHandshake(dial(), accept()).messages;
  assert.ok(hello && challenge && introduction && welcome);
  assert.equal(accept().receive(introduction.type, introduction.body).kind, "reject");
  assert.equal(dial().receive(welcome.type, welcome.body).kind, "reject");
  const twice = accept();
  assert.equal(twice.receive(hello.type, hello.body).kind, "reply");
  assert.equal(twice.receive(hello.type, hello.body).kind, "reject");
});

test("a connection to the wrong node is rejected on both sides", () => {
  const { acceptor, dialer } = runHandshake(dial(depsOf(b), "c"), accept());
  assert.ok(acceptor?.kind === "reject" && acceptor.reason === "node");
  assert.deepEqual(dialer, { kind: "rejected", reason: "node" });
  // an acceptor that accepts every peer
  const easy = { ...depsOf(a), checkPeer: () => null };
  const second = runHandshake(dial(depsOf(b), "c"), createAcceptHandshake(easy));
  assert.deepEqual(second.dialer, { kind: "reject", reason: "node", message: null });
});
