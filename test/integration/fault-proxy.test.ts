/** The proxy that breaks connections in process tests. */
import assert from "node:assert/strict";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import { afterEach, beforeEach, test } from "node:test";
import { directions, FaultProxy } from "./fault-proxy.ts";

/** One end of a connection, and the data that it received. */
class End {
  readonly socket: Socket;
  readonly pieces: { readonly bytes: Buffer; readonly atMs: number }[] = [];
  isEnded = false;
  error = "";

  constructor(socket: Socket) {
    this.socket = socket;
    socket.on("data", (bytes: Buffer) => this.pieces.push({ bytes, atMs: performance.now() }));
    socket.on("error", (error: NodeJS.ErrnoException) => {
      this.error = error.code ?? "";
    });
    for (const event of ["end", "close"]) {
      socket.on(event, () => {
        this.isEnded = true;
      });
    }
  }

  get text(): string {
    return Buffer.concat(this.pieces.map(({ bytes }) => bytes)).toString("latin1");
  }

  /** When the last byte arrived, ms. */
  get lastMs(): number {
    return this.pieces.at(-1)?.atMs ?? 0;
  }
}

let server: Server;
let proxy: FaultProxy;
let accepted: End[];
const dialled: End[] = [];

beforeEach(async () => {
  accepted = [];
  server = createServer({ noDelay: true }, (socket) => accepted.push(new End(socket)));
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", resolve);
  });
  const { port } = server.address() as AddressInfo;
  proxy = new FaultProxy({ host: "127.0.0.1", port });
  await proxy.start();
});

afterEach(async () => {
  for (const end of [...dialled.splice(0), ...accepted]) end.socket.destroy();
  await proxy.close();
  await new Promise((resolve) => {
    server.close(resolve);
  });
});

async function settle(until: () => boolean): Promise<void> {
  const endMs = performance.now() + 20_000;
  while (!until()) {
    if (performance.now() > endMs)
      throw new Error(`the condition does not hold: ${until.toString()}`);
    await new Promise((resolve) => {
      setTimeout(resolve, 1);
    });
  }
}

/** Opens a connection through the proxy. Returns the dialer's end and the target's. */
async function open(): Promise<readonly [End, End]> {
  const count = accepted.length;
  const end = new End(connect({ port: proxy.port, host: "127.0.0.1", noDelay: true }));
  dialled.push(end);
  await settle(() => accepted.length > count);
  return [end, accepted[count] as End];
}

test("passes bytes and the end of the connection both ways", async () => {
  const [dialer, target] = await open();
  dialer.socket.write("there");
  target.socket.write("and back");
  await settle(() => target.text === "there" && dialer.text === "and back");
  assert.equal(proxy.passed("target"), 5);
  assert.equal(proxy.passed("dialer"), 8);
  assert.equal(proxy.connections, 1);
  dialer.socket.end("last");
  await settle(() => target.isEnded && dialer.isEnded);
  assert.equal(target.text, "therelast");
  assert.equal(target.error, "");
  await settle(() => proxy.connections === 0);
});

test("delays each byte in one direction, and keeps the order despite jitter", async () => {
  const [dialer, target] = await open();
  proxy.setLine({ delayMs: 60, jitterMs: 40 }, "target");
  const fromMs = performance.now();
  for (let i = 0; i < 50; i++) dialer.socket.write(`${i} `);
  target.socket.write("back");
  await settle(() => dialer.text === "back");
  assert.equal(target.text, "", "the other direction is not delayed");
  const all = Array.from({ length: 50 }, (_, i) => `${i} `).join("");
  await settle(() => target.text === all);
  assert.ok((target.pieces[0]?.atMs ?? 0) - fromMs >= 59);
});

test("a lost packet is retransmitted, and later data waits for it", async () => {
  // The first number is for the first packet's jitter; then the packet is lost twice.
  const chances = [0, 0.1, 0.1, 0.9];
  await proxy.close();
  proxy = new FaultProxy(proxy.target, () => chances.shift() ?? 0.9);
  await proxy.start();
  const [dialer, target] = await open();
  proxy.setLine({ delayMs: 60, loss: 0.5 }, "target");
  const fromMs = performance.now();
  dialer.socket.write("lost ");
  await settle(() => chances.length < 4);
  dialer.socket.write("behind it");
  await settle(() => target.text === "lost behind it");
  // 60 ms, plus twice a round trip and a quarter.
  assert.ok((target.pieces[0]?.atMs ?? 0) - fromMs >= 359);
});

test("a lossy link has few packets in flight, and coalesces the waiting data", async () => {
  const [dialer, target] = await open();
  proxy.setLine({ delayMs: 50, loss: 1e-9 }, "target");
  const all = Array.from({ length: 20 }, (_, i) => `${i} `);
  for (const text of all) {
    dialer.socket.write(text);
    await new Promise((resolve) => setImmediate(resolve));
  }
  await settle(() => target.text === all.join(""));
  const firstMs = target.pieces[0]?.atMs ?? 0;
  assert.ok(target.lastMs - firstMs >= 90, "the rest waits for an acknowledgement");
});

test("limits a link's bandwidth", async () => {
  const [dialer, target] = await open();
  proxy.setLine({ bitsPerSecond: 8_000_000 }, "target");
  const fromMs = performance.now();
  dialer.socket.write(Buffer.alloc(300_000, 120));
  await settle(() => target.text.length === 300_000);
  const tookMs = target.lastMs - fromMs;
  assert.ok(tookMs >= 295 && tookMs < 5_000, `300 kB at a MB/s took ${tookMs} ms`);
});

test("during silence nothing passes, not even the end of a connection", async () => {
  const [dialer, target] = await open();
  proxy.silence("target");
  dialer.socket.end("held back");
  target.socket.write("the other way");
  await settle(() => dialer.text === "the other way");
  assert.equal(target.text, "");
  assert.equal(target.isEnded, false);
  proxy.heal();
  await settle(() => target.isEnded);
  assert.equal(target.text, "held back");
});

test("a reset during silence is noticed afterwards", async () => {
  const [dialer, target] = await open();
  proxy.silence(...directions);
  dialer.socket.resetAndDestroy();
  target.socket.write("nobody hears");
  await settle(() => dialer.isEnded);
  assert.equal(target.isEnded, false);
  proxy.heal();
  await settle(() => target.isEnded);
});

test("connections that begin during silence open, but transfer nothing", async () => {
  proxy.silence(...directions);
  const [dialer, target] = await open();
  dialer.socket.write("hello");
  target.socket.write("welcome");
  await settle(() => dialer.socket.bytesWritten === 5 && target.socket.bytesWritten === 7);
  assert.equal(target.text + dialer.text, "");
  proxy.heal();
  await settle(() => target.text === "hello" && dialer.text === "welcome");
});

test("flips one bit of the given byte", async () => {
  const [dialer, target] = await open();
  proxy.corrupt("target", 3);
  dialer.socket.write("aaaaaa");
  await settle(() => target.text.length === 6);
  assert.equal(target.text, "aaaqaa");
  dialer.socket.write("bbb");
  await settle(() => target.text === "aaaqaabbb");
});

test("resets a connection in the middle of its data", async () => {
  const [dialer, target] = await open();
  proxy.resetAfter("target", 4);
  dialer.socket.write("only four");
  await settle(() => target.isEnded && dialer.isEnded);
  assert.equal(target.text, "only");
  assert.equal(dialer.error, "ECONNRESET");
  const [again, other] = await open();
  again.socket.write("the next one is whole");
  await settle(() => other.text === "the next one is whole");
});

test("resets all connections, and refuses new ones while it is closed", async () => {
  const [dialer, target] = await open();
  proxy.isClosedToAll = true;
  proxy.reset();
  await settle(() => dialer.error === "ECONNRESET" && target.error === "ECONNRESET");
  const refused = new End(connect({ port: proxy.port, host: "127.0.0.1" }));
  dialled.push(refused);
  await settle(() => refused.isEnded);
  assert.equal(accepted.length, 1);
  proxy.heal();
  await open();
});

test("connects new connections to another target, and keeps the old ones", async () => {
  const [dialer, target] = await open();
  const second = createServer((socket) => socket.end("the other"));
  await new Promise<void>((resolve) => {
    second.listen(0, "127.0.0.1", resolve);
  });
  proxy.target = { host: "127.0.0.1", port: (second.address() as AddressInfo).port };
  const moved = new End(connect({ port: proxy.port, host: "127.0.0.1" }));
  dialled.push(moved);
  await settle(() => moved.text === "the other");
  dialer.socket.write("still");
  await settle(() => target.text === "still");
  second.close();
});
