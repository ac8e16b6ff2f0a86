import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { BufferPool } from "../../../../../src/common/base/byte-collector.ts";
import { defaultBudget } from "../../../../../src/common/base/constants/budget.ts";
import { constants, MiB } from "../../../../../src/common/base/constants/index.ts";
import {
  MessageAssembler,
  type PartialMessageTracker,
} from "../../../../../src/server/edge/grpc/assembler.ts";
import { ConnectionFlow, NodeFlow } from "../../../../../src/server/edge/grpc/connection-flow.ts";
import { framed } from "./raw-http2.ts";

/** A call that accepts data while it is not paused, as a stream does. */
class Call {
  readonly assembler: MessageAssembler;
  readonly messages: Buffer[] = [];
  isPaused = false;
  exhausted = "";
  private pieces: Buffer[] = [];

  constructor(gathering: PartialMessageTracker, pool = new BufferPool(16, 4)) {
    this.assembler = new MessageAssembler(
      {
        pause: () => {
          this.isPaused = true;
        },
        resume: () => {
          this.isPaused = false;
        },
        maybeDeliver: () => false,
        unshift: (chunk) => this.pieces.unshift(chunk),
        exhaust: (details) => {
          this.exhausted = details;
        },
      },
      gathering,
      pool,
    );
  }

  send(chunk: Buffer): void {
    this.pieces.push(chunk);
    this.flow();
  }

  flow(): void {
    while (!this.isPaused && this.pieces[0]) {
      this.messages.push(...this.assembler.write(this.pieces.shift() as Buffer));
    }
  }

  /** Reads everything, however often the call is paused. */
  takeAll(): void {
    while (this.pieces.length > 0) {
      this.isPaused = false;
      this.flow();
    }
  }
}

const free: PartialMessageTracker = { setHeld: () => undefined };

test("messages are reassembled however the data is split", async () => {
  await fc.assert(
    fc.property(
      fc.array(fc.uint8Array({ maxLength: 100 }), { maxLength: 40 }),
      fc.array(fc.integer({ min: 1, max: 60 }), { minLength: 1 }),
      (bodies, cuts) => {
        let held = 0;
        const call = new Call({ setHeld: (_call, bytes) => (held = bytes) });
        const frames = bodies.map((body) => framed(body));
        const all = Buffer.concat(frames);
        for (let at = 0, i = 0; at < all.length; i++) {
          const to = at + (cuts[i % cuts.length] as number);
          call.send(all.subarray(at, to));
          at = to;
        }
        call.takeAll();
        assert.deepEqual(call.messages, frames);
        assert.equal(held, 0);
      },
    ),
  );
});

test("the first few messages of a chunk are delivered, and the rest after the next read", () => {
  const call = new Call(free);
  const frames = Array.from({ length: 40 }, (_, i) => framed(Buffer.from(`message ${i}`)));
  call.send(Buffer.concat(frames));
  assert.equal(call.messages.length, 16);
  assert.ok(call.isPaused);
  call.takeAll();
  assert.deepEqual(call.messages, frames);
});

test("5.2-04 the first message of a call must be short, later ones may be longer", () => {
  const long = (bytes: number) => {
    const head = Buffer.alloc(5);
    head.writeUInt32BE(bytes, 1);
    return head;
  };
  assert.throws(() => new Call(free).send(long(constants.grpcFirstMessageBytes + 1)), /larger/u);
  const call = new Call(free);
  call.send(framed(Buffer.alloc(constants.grpcFirstMessageBytes)));
  call.send(framed(Buffer.alloc(MiB)));
  assert.equal(call.messages.length, 2);
  assert.throws(() => call.send(long(constants.grpcMessageBytes + 1)), /larger/u);
});

/** Calls that have sent a Hello, and all but the last byte of 8 MiB each. */
function unfinished(connection: ConnectionFlow, count: number): Call[] {
  const message = framed(Buffer.alloc(8 * MiB));
  const calls = Array.from({ length: count }, () => new Call(connection, pool));
  for (const call of calls) call.send(framed(Buffer.from("hello")));
  for (let at = 0; at < message.length - 1; at += 65_536) {
    const chunk = message.subarray(at, Math.min(at + 65_536, message.length - 1));
    for (const call of calls) call.send(chunk);
  }
  return calls;
}
const pool = new BufferPool(16 * 1024, 0);

test("5.2-09 a connection with too much partial data continues with its oldest message", () => {
  const node = new NodeFlow();
  const calls = unfinished(new ConnectionFlow(node, null), 10);
  const bound = constants.grpcPartialBytes + 8 * MiB;
  assert.ok(node.partial.bytes > constants.grpcPartialBytes);
  assert.ok(node.partial.bytes <= bound, `${node.partial.bytes} bytes are held`);
  assert.deepEqual(
    calls.map(({ isPaused }) => isPaused),
    calls.map((_, i) => i > 0),
  );
  for (const [i, call] of calls.entries()) {
    for (const other of calls) other.flow();
    call.send(Buffer.alloc(1));
    assert.equal(call.messages.length, 2, `call ${i} gets its message`);
  }
  assert.equal(node.partial.bytes, 0);
  assert.ok(calls.every(({ exhausted }) => exhausted === ""));
});

test("5.2-09 a call that ends frees capacity for paused calls", () => {
  const node = new NodeFlow();
  const calls = unfinished(new ConnectionFlow(node, null), 3);
  const [first, second, third] = calls as [Call, Call, Call];
  assert.deepEqual([second.isPaused, third.isPaused], [true, true]);
  first.assembler.drop();
  for (const call of calls) call.flow();
  second.assembler.drop();
  for (const call of calls) call.flow();
  third.send(Buffer.alloc(1));
  assert.equal(third.messages.length, 2);
  assert.equal(node.partial.bytes, 0);
});

test("5.2-09 if all connections together hold too much, the largest one loses its messages", () => {
  const node = new NodeFlow();
  const small = unfinished(new ConnectionFlow(node, null), 1);
  const flooding = Array.from({ length: 5 }, () =>
    unfinished(new ConnectionFlow(node, null), 4),
  ).flat();
  assert.ok(node.partial.bytes <= constants.grpcPartialBytesNode);
  assert.ok(flooding.some(({ exhausted }) => exhausted !== ""));
  const [one] = small as [Call];
  one.send(Buffer.alloc(1));
  assert.deepEqual([one.messages.length, one.exhausted], [2, ""]);
  for (const call of flooding) call.assembler.drop();
  assert.equal(node.partial.bytes, 0);
});

test("a tenant with a backlog of frames waits to start a large message, and other tenants do not", () => {
  const node = new NodeFlow({ ...defaultBudget.buffers, grpcInboundBytesNode: MiB });
  const connect = (tenant: string) => {
    const connection = new ConnectionFlow(node, null);
    connection.streamOpened();
    connection.identify(tenant);
    return connection;
  };
  const busy = connect("greedy").call();
  busy.addInFlight(1, 5 * MiB, 1);
  const message = framed(Buffer.alloc(MiB));
  const calls = ["greedy", "greedy", "modest"].map((tenant) => new Call(connect(tenant), pool));
  for (const call of calls) {
    call.send(framed(Buffer.from("hello")));
    call.send(message.subarray(0, 16_384));
  }
  const paused = () => calls.map(({ isPaused }) => isPaused);
  assert.deepEqual(paused(), [true, true, false]);
  const modest = connect("modest").call();
  modest.addInFlight(1, 64 * 1024, 1);
  assert.equal(modest.isFull, false);
  busy.end();
  assert.deepEqual(paused(), [false, false, false]);
});
