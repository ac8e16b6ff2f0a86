/**
 * Requests and responses between nodes, over the bulk channel. If the connection breaks or a call
 * times out, its outcome is unknown.
 *
 *   request    u64 call id, u16 shard, u8 kind, body
 *   response   u64 call id, then u8 0 and the result, or u8 1 and the error
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { encodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import { errorCodec } from "../../../common/base/error-codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { nodeGroup, type Transport } from "../../../engine/transport/transport.ts";

/** Frame types. They share their number space with engine/shard/replication/replica-frames.ts. */
export const callFrames = { request: 16, response: 17 } as const;

export interface RpcCallback {
  done(body: Buffer): void;
  failed(error: QueueError): void;
}

/** Handles a request by calling `reply` or `reject`, or by throwing a QueueError. */
export type PeerHandler = (request: PeerRequest) => void;

export interface PeerRequest {
  readonly from: StoreId;
  readonly shard: number;
  readonly kind: number;
  readonly body: Buffer;
  /**
   * Sends the response, later if the send buffer is full. Returns false if it will certainly not arrive.
   * @param substitute - is sent later instead, for a response that must not wait
   */
  reply(parts: readonly Uint8Array[], substitute?: () => readonly Uint8Array[]): boolean;
  reject(error: QueueError): void;
}

/** Responds with the body that `work` resolves with, if any, or with its error. */
export function replyWhenDone(request: PeerRequest, work: Promise<unknown>): void {
  work
    .then((body) => request.reply(body instanceof Uint8Array ? [body] : []))
    // `reply` throws if the response exceeds a frame, which must not stop the process.
    .catch((error: unknown) =>
      request.reject(error instanceof QueueError ? error : new QueueError("internal", "failed")),
    );
}

interface Call {
  readonly to: StoreId;
  readonly response: RpcCallback;
}

export interface RpcClientDeps extends Pick<Effects, "timers" | "random"> {
  readonly transport: Pick<Transport, "send">;
  /** Distinguishes a full send buffer from a lost connection when `send` fails. */
  isConnected(to: StoreId): boolean;
}

/** The memory of a held response beside its bytes. */
const heldOverheadBytes = 256;

const headBytes = 11;
/** The upper bound of the first call id, low enough that ids stay safe integers. */
const firstCallMax = 2 ** 52;

export class RpcClient {
  private readonly deps: RpcClientDeps;
  private readonly calls = new Map<number, Call>();
  /**
   * The calls sent in the current and, in `old`, the previous timer period. All share one timer.
   */
  private young: number[] = [];
  private old: number[] = [];
  private timer: TimerHandle | null = null;
  /** The responses that did not fit in a send buffer. Their callers would otherwise time out. */
  private held: { readonly to: StoreId; readonly frame: Buffer }[] = [];
  private heldBytes = 0;
  private retryTimer: TimerHandle | null = null;
  /**
   * Starts at a random value, so that a late response to this node's previous process is not
   * mistaken for the response to a new call.
   */
  private lastCall: number;
  private handler: PeerHandler = ({ reject }) => reject(new QueueError("no_leader", "starting"));

  constructor(deps: RpcClientDeps) {
    this.deps = deps;
    this.lastCall = Math.floor(deps.random.unit() * firstCallMax);
  }

  handle(handler: PeerHandler): void {
    this.handler = handler;
  }

  get waiting(): number {
    return this.calls.size;
  }

  /** Sends a request. The callback never runs synchronously. */
  call(
    to: StoreId,
    { shard, kind }: { readonly shard: number; readonly kind: number },
    parts: readonly Uint8Array[],
    response: RpcCallback,
  ): void {
    if (this.calls.size >= constants.peerCalls) {
      this.fail(
        response,
        new QueueError("overloaded", "too many requests are being forwarded to other nodes"),
      );
      return;
    }
    const id = ++this.lastCall;
    const head = new ByteWriter(headBytes);
    head.u64(id);
    head.u16(shard);
    head.u8(kind);
    const all = [head.finish(), ...parts];
    if (!this.deps.transport.send(to, "bulk", nodeGroup, callFrames.request, all)) {
      // The request was certainly not sent.
      const text = "the leader cannot be reached";
      this.fail(response, new QueueError("no_leader", text, { retryAfterSeconds: 1 }));
      return;
    }
    this.calls.set(id, { to, response });
    this.young.push(id);
    this.startTimer();
  }

  /** Fails a callback asynchronously. */
  fail(response: Pick<RpcCallback, "failed">, error: QueueError): void {
    this.deps.timers.soon(() => response.failed(error));
  }

  /** Times out the calls that are still pending after two timer periods. */
  private startTimer(): void {
    this.timer ??= this.deps.timers.after(constants.peerCallMs / 2, () => {
      this.timer = null;
      for (const id of this.old) this.giveUp(id, "the leader did not respond in time");
      this.old = this.young;
      this.young = [];
      if (this.calls.size > 0) this.startTimer();
    });
  }

  private giveUp(id: number, text: string): void {
    const call = this.calls.get(id);
    if (!call) return;
    this.calls.delete(id);
    call.response.failed(new QueueError("unknown_outcome", text));
  }

  /**
   * Handles a request or response frame.
   * @throws DecodeError
   */
  frame(from: StoreId, type: number, body: Buffer): void {
    if (type === callFrames.request) this.handleRequest(from, body);
    else if (type === callFrames.response) this.handleResponse(from, body);
    else throw new DecodeError(`frame of type ${type}`);
  }

  private handleRequest(from: StoreId, bytes: Buffer): void {
    const input = new ByteReader(bytes);
    const [id, shard, kind] = [input.u64(), input.u16(), input.u8()];
    const body = input.bytes(input.left);
    const reply = (
      status: number,
      parts: readonly Uint8Array[],
      substitute?: () => readonly Uint8Array[],
    ) => {
      const head = new ByteWriter(9);
      head.u64(id);
      head.u8(status);
      const all = [head.finish(), ...parts];
      if (this.respond(from, all)) return true;
      const isHeld = this.hold(from, substitute ? [head.finish(), ...substitute()] : all);
      return isHeld && !substitute;
    };
    const reject = (error: QueueError) => {
      reply(1, [encodeWith(errorCodec, error)]);
    };
    try {
      this.handler({
        from,
        shard,
        kind,
        body,
        reject,
        reply: (parts, other) => reply(0, parts, other),
      });
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      reject(error);
    }
  }

  private respond(to: StoreId, parts: readonly Uint8Array[]): boolean {
    return this.deps.transport.send(to, "bulk", nodeGroup, callFrames.response, parts);
  }

  /** Keeps a response until it can be sent. Returns false if it is dropped. */
  private hold(to: StoreId, parts: readonly Uint8Array[]): boolean {
    const { deps } = this;
    if (!deps.isConnected(to) || this.heldBytes >= constants.peerHeldResponseBytes) return false;
    const frame = Buffer.concat(parts);
    this.held.push({ to, frame });
    this.heldBytes += frame.length + heldOverheadBytes;
    this.retryTimer ??= deps.timers.after(constants.peerResponseRetryMs, () => this.sendHeld());
    return true;
  }

  private sendHeld(): void {
    const { deps } = this;
    this.held = this.held.filter(({ to, frame }) => {
      if (deps.isConnected(to) && !this.respond(to, [frame])) return true;
      this.heldBytes -= frame.length + heldOverheadBytes;
      return false;
    });
    this.retryTimer =
      this.held.length === 0
        ? null
        : deps.timers.after(constants.peerResponseRetryMs, () => this.sendHeld());
  }

  private handleResponse(from: StoreId, bytes: Buffer): void {
    const input = new ByteReader(bytes);
    const [id, status] = [input.u64(), input.u8()];
    const call = this.calls.get(id);
    // The call has already timed out.
    if (!call || call.to !== from) return;
    this.calls.delete(id);
    if (status === 0) call.response.done(input.bytes(input.left));
    else call.response.failed(errorCodec.read(input));
  }

  /** Fails the calls to a disconnected node with `unknown_outcome`. */
  peerGone(storeId: StoreId): void {
    for (const [id, { to }] of this.calls) {
      if (to === storeId) this.giveUp(id, "the connection to the leader broke");
    }
  }

  stop(): void {
    this.timer?.cancel();
    this.retryTimer?.cancel();
    for (const id of [...this.calls.keys()]) this.giveUp(id, "the node is stopping");
  }
}
