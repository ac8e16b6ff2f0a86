/**
 * A TCP proxy with network faults: delay, jitter, low speed, silence in one or both directions, a
 * flipped bit, and an end or a reset in the middle of a frame. Each direction can be changed while
 * the proxy runs.
 */
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";

export interface ProxyTarget {
  readonly host: string;
  readonly port: number;
}

/** The side that receives the bytes. */
export type Direction = "target" | "dialer";

export const directions: readonly Direction[] = ["target", "dialer"];

export interface Line {
  /** Delay of each byte, ms; the order is kept. */
  readonly delayMs: number;
  /** Maximum additional random delay of each chunk, ms. */
  readonly jitterMs: number;
  readonly bitsPerSecond: number;
  /**
   * Probability that a packet is lost. TCP sends it again, and the following packets wait for it.
   */
  readonly loss: number;
}

const goodLine: Line = {
  delayMs: 0,
  jitterMs: 0,
  bitsPerSecond: Number.POSITIVE_INFINITY,
  loss: 0,
};

/**
 * Models Linux on a line that loses packets. Packets hold 1,460 bytes and few are in flight; data
 * sent meanwhile waits and shares packets. Because others follow a lost packet, its loss is noticed
 * after a round trip and a quarter (RACK). Measured with Linux 6.18 over two tunnels that lose 30 %
 * and take 50–150 ms, with 60 writes of 108 bytes a second: delays of 344, 647 and 914 ms (median,
 * 90 %, 99 %), and per minute 60 silences above 300 ms and 11 above 600. This model: 354, 678 and
 * 1,017 ms, 65 and 15. Not included: when all packets in flight are lost the wait doubles (once 14
 * s at 20 writes a second).
 */
const packetBytes = 1_460;
const packetsUnderWayMax = 4;
const resendRoundTrips = 1.25;

/** Bytes that one direction of a connection holds before it stops reading. */
const heldBytesMax = 1 << 20;

/** Settings for one direction of all connections of a proxy. */
class DirectionFaults {
  line = goodLine;
  /** Whether nothing passes, not even the end of a connection. */
  isSilent = false;
  /** Bytes to pass before one is corrupted; null disables corruption. */
  corruptAfter: number | null = null;
  /** Bytes to pass before the connection is reset; null disables the reset. */
  resetAfter: number | null = null;
  passed = 0;
  readonly unit: () => number;

  constructor(unit: () => number) {
    this.unit = unit;
  }
}

interface Piece {
  readonly bytes: Buffer;
  readonly dueMs: number;
}

/** One direction of one connection. */
class Pipe {
  private readonly faults: DirectionFaults;
  private readonly from: Socket;
  private readonly to: Socket;
  private readonly cut: () => void;
  private readonly held: Piece[] = [];
  private heldBytes = 0;
  private lastDueMs = 0;
  private timer: NodeJS.Timeout | null = null;
  /** On a lossy link: the unsent data, and when the packets in flight will be acknowledged. */
  private unsent = Buffer.alloc(0);
  private acknowledgedMs: number[] = [];
  private sendTimer: NodeJS.Timeout | null = null;
  private ending: "end" | "reset" | null = null;

  constructor(faults: DirectionFaults, from: Socket, to: Socket, cut: () => void) {
    this.faults = faults;
    this.from = from;
    this.to = to;
    this.cut = cut;
    from.on("data", (bytes: Buffer) => this.take(bytes));
    from.on("end", () => this.end("end"));
    from.on("error", () => this.end("reset"));
    from.on("close", (hadError) => this.end(hadError ? "reset" : "end"));
    to.on("drain", () => this.push());
  }

  /** Applies changed fault settings. */
  update(): void {
    this.sendPackets();
    this.push();
  }

  stop(): void {
    if (this.timer !== null) clearTimeout(this.timer);
    if (this.sendTimer !== null) clearTimeout(this.sendTimer);
    this.timer = null;
    this.sendTimer = null;
    this.held.length = 0;
    this.unsent = Buffer.alloc(0);
  }

  private take(bytes: Buffer): void {
    this.heldBytes += bytes.length;
    if (this.faults.line.loss > 0 || this.unsent.length > 0) {
      this.unsent = Buffer.concat([this.unsent, bytes]);
      this.sendPackets();
    } else this.send(bytes, performance.now());
    this.push();
  }

  /** Sends as many packets as may be in flight. */
  private sendPackets(): void {
    const { line } = this.faults;
    const now = performance.now();
    this.acknowledgedMs = this.acknowledgedMs.filter((ms) => ms > now);
    const max = line.loss > 0 ? packetsUnderWayMax : Number.POSITIVE_INFINITY;
    while (this.unsent.length > 0 && this.acknowledgedMs.length < max) {
      const packet = this.unsent.subarray(0, packetBytes);
      this.unsent = this.unsent.subarray(packetBytes);
      this.acknowledgedMs.push(this.send(packet, now) + this.lineMs());
    }
    if (this.unsent.length === 0 || this.sendTimer !== null) return;
    const next = Math.min(...this.acknowledgedMs);
    this.sendTimer = setTimeout(() => {
      this.sendTimer = null;
      this.sendPackets();
      this.push();
    }, next - now);
  }

  private lineMs(): number {
    const { line, unit } = this.faults;
    return line.delayMs + unit() * line.jitterMs;
  }

  /** @returns the time of arrival; later packets wait for earlier ones */
  private send(bytes: Buffer, now: number): number {
    const { line, unit } = this.faults;
    const sendMs = (bytes.length * 8 * 1000) / line.bitsPerSecond;
    let arrives = now + this.lineMs();
    const resendMs = resendRoundTrips * 2 * (line.delayMs + line.jitterMs / 2);
    while (unit() < line.loss) arrives += resendMs;
    this.lastDueMs = Math.max(arrives, this.lastDueMs) + sendMs;
    this.held.push({ bytes, dueMs: this.lastDueMs });
    return arrives;
  }

  private end(how: "end" | "reset"): void {
    this.ending ??= how;
    this.push();
  }

  /** Delivers the data that is due. */
  private push(): void {
    const { held, faults, from, to } = this;
    if (!faults.isSilent) {
      for (let piece = held[0]; piece !== undefined; piece = held[0]) {
        if (piece.dueMs > performance.now() || to.writableNeedDrain) break;
        held.shift();
        this.heldBytes -= piece.bytes.length;
        if (!this.pass(piece.bytes)) return;
      }
      if (held.length === 0 && this.unsent.length === 0 && this.ending !== null) {
        this.finish(this.ending);
        return;
      }
      this.setTimer();
    }
    if (faults.isSilent || this.heldBytes > heldBytesMax) from.pause();
    else from.resume();
  }

  private setTimer(): void {
    const next = this.held[0];
    if (next === undefined || this.timer !== null) return;
    this.timer = setTimeout(
      () => {
        this.timer = null;
        this.push();
      },
      Math.max(0, next.dueMs - performance.now()),
    );
  }

  /** @returns false if the connection is reset here */
  private pass(bytes: Buffer): boolean {
    const { faults, to } = this;
    const { corruptAfter, resetAfter } = faults;
    if (corruptAfter !== null && corruptAfter < bytes.length) {
      bytes[corruptAfter] = (bytes[corruptAfter] as number) ^ 0x10;
      faults.corruptAfter = null;
    } else if (corruptAfter !== null) {
      faults.corruptAfter = corruptAfter - bytes.length;
    }
    if (resetAfter !== null && resetAfter <= bytes.length) {
      faults.resetAfter = null;
      faults.passed += resetAfter;
      // The reset must not overtake the data, so it follows the completed write.
      to.write(bytes.subarray(0, resetAfter), () => this.cut());
      return false;
    }
    if (resetAfter !== null) faults.resetAfter = resetAfter - bytes.length;
    faults.passed += bytes.length;
    to.write(bytes);
    return true;
  }

  private finish(how: "end" | "reset"): void {
    this.stop();
    if (how === "end") this.to.end();
    else this.to.resetAndDestroy();
  }
}

export class FaultProxy {
  /** The target of new connections; existing ones keep theirs. */
  target: ProxyTarget;
  /** Whether new connections are closed at once. */
  isClosedToAll = false;
  private readonly server: Server;
  private readonly faultsByDirection: Readonly<Record<Direction, DirectionFaults>>;
  private readonly pipes = new Set<Pipe>();
  private readonly sockets = new Set<Socket>();

  /** @param unit - random numbers for jitter and loss, 0 ≤ x < 1 */
  constructor(target: ProxyTarget, unit: () => number = () => 0.5) {
    this.target = target;
    this.faultsByDirection = {
      target: new DirectionFaults(unit),
      dialer: new DirectionFaults(unit),
    };
    this.server = createServer({ noDelay: true, allowHalfOpen: true }, (socket) => {
      this.accept(socket);
    });
  }

  /** Listens on a free port of the loopback interface. */
  start(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.server.once("error", reject);
      this.server.listen(0, "127.0.0.1", resolve);
    });
  }

  get port(): number {
    return (this.server.address() as AddressInfo).port;
  }

  /** Number of open connections from dialers. */
  get connections(): number {
    return this.pipes.size / 2;
  }

  /** Bytes that have passed in a direction. */
  passed(direction: Direction): number {
    return this.faultsByDirection[direction].passed;
  }

  /** Sets the link's faults, and resets those that are omitted. */
  setLine(line: Partial<Line>, ...of: readonly Direction[]): void {
    for (const direction of of) this.faultsByDirection[direction].line = { ...goodLine, ...line };
  }

  /** From now on nothing passes, not even the end of a connection; connections stay open. */
  silence(...of: readonly Direction[]): void {
    for (const direction of of) this.faultsByDirection[direction].isSilent = true;
    this.updateAll();
  }

  /** Removes all faults and delivers the held data. */
  heal(): void {
    this.setLine({}, ...directions);
    this.isClosedToAll = false;
    for (const direction of directions) this.faultsByDirection[direction].isSilent = false;
    this.updateAll();
  }

  /** Flips a bit of the byte that follows the next `afterBytes` bytes. */
  corrupt(direction: Direction, afterBytes: number): void {
    this.faultsByDirection[direction].corruptAfter = afterBytes;
  }

  /**
   * Resets the connection on which the next `bytes` bytes have passed, in the middle of a frame.
   */
  resetAfter(direction: Direction, bytes: number): void {
    this.faultsByDirection[direction].resetAfter = bytes;
  }

  /** Resets all connections, as when a process is killed with unread data. */
  reset(): void {
    for (const socket of this.sockets) socket.resetAndDestroy();
  }

  close(): Promise<void> {
    for (const pipe of this.pipes) pipe.stop();
    for (const socket of this.sockets) socket.destroy();
    return new Promise((resolve) => {
      this.server.close(() => resolve());
    });
  }

  private updateAll(): void {
    for (const pipe of this.pipes) pipe.update();
  }

  private accept(dialer: Socket): void {
    this.lead(dialer, connect({ ...this.target, noDelay: true, allowHalfOpen: true }));
  }

  /**
   * Takes over a connection that another server accepted and connected to its target.
   * @param held - data that the dialer has sent and the target has not received
   */
  lead(dialer: Socket, target: Socket, held: readonly Buffer[] = []): void {
    if (this.isClosedToAll) {
      dialer.destroy();
      target.destroy();
      return;
    }
    const cut = () => {
      dialer.resetAndDestroy();
      target.resetAndDestroy();
    };
    const pipes = [
      new Pipe(this.faultsByDirection.target, dialer, target, cut),
      new Pipe(this.faultsByDirection.dialer, target, dialer, cut),
    ];
    for (const pipe of pipes) {
      this.pipes.add(pipe);
      pipe.update();
    }
    for (const bytes of held) dialer.emit("data", bytes);
    for (const socket of [dialer, target]) {
      this.sockets.add(socket);
      socket.on("close", () => {
        this.sockets.delete(socket);
        if (this.sockets.has(dialer) || this.sockets.has(target)) return;
        for (const pipe of pipes) {
          pipe.stop();
          this.pipes.delete(pipe);
        }
      });
    }
  }
}
