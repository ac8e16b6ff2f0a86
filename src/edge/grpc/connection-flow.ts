/**
 * Memory accounting for calls: partial messages, frames awaiting a response, and unread responses.
 * Limits per call alone would let one client use a thousand times as much, so there are also limits
 * per connection and per node.
 *
 * A connection over its limit for partial messages continues only with the oldest one; the data of
 * its other calls stays with the client. If the node's limit is exceeded, the connection that holds
 * the most loses its partial messages.
 */
import { ByteBudget } from "../../base/byte-budget.ts";
import { BufferPool } from "../../base/byte-collector.ts";
import { constants, KiB } from "../../base/constants/index.ts";
import type { MessageAssembler, PartialMessageTracker } from "./assembler.ts";

/** HTTP/2's default maximum frame size. */
const blockBytes = 16 * KiB;
const spareBlocks = 256;

/** Counts frames and bytes, and adds them to its parent's count too. */
export class Usage {
  frames = 0;
  bytes = 0;
  private readonly parent: Usage | null;

  constructor(parent: Usage | null) {
    this.parent = parent;
  }

  add(frames: number, bytes: number): void {
    this.frames += frames;
    this.bytes += bytes;
    this.parent?.add(frames, bytes);
  }

  clear(): void {
    this.add(-this.frames, -this.bytes);
  }
}

/** The totals of all connections. */
export class NodeFlow {
  readonly pool = new BufferPool(blockBytes, spareBlocks);
  readonly partial = new ByteBudget<ConnectionFlow>(constants.grpcPartialBytesNode);
  readonly inFlight = new Usage(null);
  readonly outbound = new Usage(null);
}

/** The part of an HTTP/2 session that sets its stream windows. */
export interface SessionSettings {
  readonly destroyed: boolean;
  settings(settings: { readonly initialWindowSize: number }): void;
}

export class ConnectionFlow implements PartialMessageTracker {
  private readonly node: NodeFlow;
  private readonly session: SessionSettings | null;
  private streams = 0;
  private hasReducedWindow = false;
  /** Frames that have been read and await a response. */
  readonly inFlight: Usage;
  /** Responses that the client has not read yet, and those reserved for frames in flight. */
  readonly outbound: Usage;
  /** Queue names held by waiting Readys. */
  readonly names = new Usage(null);
  /** The bytes of each call's partial message, oldest first. */
  private readonly held = new Map<MessageAssembler, number>();
  private readonly paused = new Set<MessageAssembler>();
  private bytes = 0;

  constructor(node: NodeFlow, session: SessionSettings | null) {
    this.node = node;
    this.session = session;
    this.inFlight = new Usage(node.inFlight);
    this.outbound = new Usage(node.outbound);
  }

  /** Creates the accounting for one call. */
  call(): CallFlow {
    return new CallFlow(this.node, this);
  }

  streamOpened(): void {
    this.streams++;
    if (!this.hasReducedWindow && this.streams > constants.grpcFullWindowStreams)
      this.setReducedWindow(true);
  }

  streamClosed(): void {
    this.streams--;
    if (this.hasReducedWindow && this.streams <= constants.grpcFullWindowStreams / 2)
      this.setReducedWindow(false);
  }

  /** Shrinks the stream windows while there are many streams, so that their sum stays small. */
  private setReducedWindow(hasReducedWindow: boolean): void {
    const { session } = this;
    this.hasReducedWindow = hasReducedWindow;
    if (session === null || session.destroyed) return;
    const initialWindowSize = hasReducedWindow
      ? constants.grpcWindowBytesReduced
      : constants.grpcWindowBytes;
    session.settings({ initialWindowSize });
  }

  setHeld(assembler: MessageAssembler, bytes: number): void {
    const before = this.held.get(assembler) ?? 0;
    if (bytes === before) return;
    this.bytes += bytes - before;
    if (bytes > 0) this.held.set(assembler, bytes);
    else this.forget(assembler);
    this.node.partial.hold(this, this.bytes);
    if (bytes > before) this.maybePause(assembler);
    else this.maybeResume();
  }

  private forget(assembler: MessageAssembler): void {
    this.held.delete(assembler);
    this.paused.delete(assembler);
  }

  private maybePause(assembler: MessageAssembler): void {
    const [oldest] = this.held.keys();
    if (this.bytes <= constants.grpcPartialBytes || assembler === oldest) return;
    if (!this.held.has(assembler)) return;
    this.paused.add(assembler);
    assembler.pause();
  }

  private maybeResume(): void {
    if (this.bytes <= constants.grpcPartialBytes) {
      const all = [...this.paused];
      this.paused.clear();
      for (const assembler of all) assembler.resume();
      return;
    }
    const [oldest] = this.held.keys();
    if (oldest !== undefined && this.paused.delete(oldest)) oldest.resume();
  }

  /** Aborts all calls with partial messages. The budget has already removed this connection. */
  evict(): void {
    const all = [...this.held.keys()];
    this.held.clear();
    this.paused.clear();
    this.bytes = 0;
    for (const assembler of all) assembler.evict();
  }
}

/** The accounting for one call, excluding partial messages. */
export class CallFlow {
  private readonly node: NodeFlow;
  private readonly connection: ConnectionFlow;
  readonly inFlight: Usage;
  readonly outbound: Usage;
  private readonly names: Usage;
  private isClosed = false;

  constructor(node: NodeFlow, connection: ConnectionFlow) {
    this.node = node;
    this.connection = connection;
    this.inFlight = new Usage(connection.inFlight);
    this.outbound = new Usage(connection.outbound);
    this.names = new Usage(connection.names);
  }

  /** Number of frames awaiting a response. */
  get framesInFlight(): number {
    return this.inFlight.frames;
  }

  /**
   * Counts frames that are being processed, and reserves the size of their acks as output. Without
   * the reservation, a client that does not read would be noticed only when the acks are written,
   * by which time a fast node has accepted several times the limit. Negative values subtract.
   * @param items - the tasks or results in the frames
   */
  addInFlight(frames: number, bytes: number, items: number): void {
    if (this.isClosed) return;
    this.inFlight.add(frames, bytes + frames * constants.grpcInboundFrameBytes);
    this.addOutbound(frames, items * constants.grpcAckBytes);
  }

  /** Counts frames that wait to be sent; negative values subtract. */
  addOutbound(frames: number, bytes: number): void {
    if (!this.isClosed)
      this.outbound.add(frames, bytes + frames * constants.grpcOutboundFrameBytes);
  }

  /** Bytes of queue names held on the call's connection. */
  get nameBytes(): number {
    return this.connection.names.bytes;
  }

  /** Counts the bytes of names that are held; a negative value subtracts. */
  addNames(bytes: number): void {
    if (!this.isClosed) this.names.add(0, bytes);
  }

  /**
   * Whether reading must pause because too much is in flight. Calls with little in flight may
   * continue.
   */
  get isFull(): boolean {
    const { inFlight, connection, node } = this;
    if (
      inFlight.bytes > constants.grpcInboundBytes ||
      inFlight.frames > constants.grpcInboundFrames
    )
      return true;
    if (inFlight.bytes <= constants.grpcInboundShare) return false;
    return (
      connection.inFlight.bytes > constants.grpcInboundBytesConnection ||
      node.inFlight.bytes > constants.grpcInboundBytesNode
    );
  }

  /**
   * Whether so much output is unread that no more should be produced. Clients that keep up are
   * unaffected.
   */
  get isCongested(): boolean {
    const bytes = this.outbound.bytes;
    if (bytes > constants.grpcOutboundBytes) return true;
    if (bytes <= constants.grpcOutboundShare) return false;
    return (
      this.connection.outbound.bytes > constants.grpcOutboundBytesConnection ||
      this.node.outbound.bytes > constants.grpcOutboundBytesNode
    );
  }

  /** Releases everything that the call holds. */
  end(): void {
    this.isClosed = true;
    this.inFlight.clear();
    this.outbound.clear();
    this.names.clear();
  }
}
