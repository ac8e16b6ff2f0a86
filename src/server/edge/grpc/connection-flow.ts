/**
 * Memory accounting for calls: partial messages, frames awaiting a response, and unread responses.
 * Limits per call alone would let one client use a thousand times as much, so there are also limits
 * per connection, per tenant (tenant-flow.ts) and per node.
 *
 * A connection over its limit for partial messages continues only with the oldest one; the data of
 * its other calls stays with the client. If the node's limit is exceeded, the largest connection of
 * the tenant that holds the most loses its partial messages.
 */

import { ByteBudget } from "../../../common/base/byte-budget.ts";
import { BufferPool } from "../../../common/base/byte-collector.ts";
import { type BufferBudget, defaultBudget } from "../../../common/base/constants/budget.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import type { MessageAssembler, PartialMessageTracker } from "./assembler.ts";
import { TenantFlow, Usage } from "./tenant-flow.ts";

/** HTTP/2's default maximum frame size. */
const blockBytes = 16 * KiB;
const spareBlocks = 256;

/** The totals of all connections. */
export class NodeFlow {
  readonly bounds: BufferBudget;
  readonly pool = new BufferPool(blockBytes, spareBlocks);
  readonly partial: ByteBudget<ConnectionFlow>;
  readonly inFlight = new Usage(null);
  readonly outbound = new Usage(null);
  /** The owner of the connections without an authenticated stream. */
  readonly noTenant: TenantFlow;
  /** How many more connections may get wide windows. */
  wideWindowsLeft: number;
  private readonly tenants = new Map<string, TenantFlow>();

  constructor(bounds: BufferBudget = defaultBudget.buffers) {
    this.bounds = bounds;
    this.wideWindowsLeft = Math.floor(bounds.grpcInboundBytesNode / constants.grpcInboundBytes / 2);
    this.partial = new ByteBudget(bounds.grpcPartialBytesNode);
    this.noTenant = new TenantFlow("", this);
  }

  join(name: string): TenantFlow {
    const tenant = this.tenants.get(name) ?? new TenantFlow(name, this);
    this.tenants.set(name, tenant);
    tenant.connections++;
    return tenant;
  }

  leave(tenant: TenantFlow): void {
    if (--tenant.connections === 0) this.tenants.delete(tenant.name);
  }
}

/** The part of an HTTP/2 session that sets its stream windows. */
export interface SessionSettings {
  readonly destroyed: boolean;
  /** The settings that the client has acknowledged. */
  readonly localSettings: { readonly initialWindowSize?: number | undefined };
  settings(settings: { readonly initialWindowSize: number }): void;
  /** Sets the window of the whole connection. */
  setLocalWindowSize(bytes: number): void;
  once(event: "close", listener: () => void): unknown;
}

export class ConnectionFlow implements PartialMessageTracker {
  /** The tenant of the first authenticated stream, for as long as any stream is open. */
  owner: TenantFlow;
  private readonly node: NodeFlow;
  private readonly session: SessionSettings | null;
  private streams = 0;
  private windowBytes: number = constants.grpcWindowBytes;
  /** Whether the connection is one of the few that get wide windows while they have few streams. */
  private mayWiden = false;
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
    this.owner = node.noTenant;
    this.inFlight = new Usage(this.owner.inFlight);
    this.outbound = new Usage(this.owner.outbound);
  }

  get tenant(): string {
    return this.owner.name;
  }

  identify(tenant: string): void {
    if (this.owner === this.node.noTenant && this.streams > 0) this.moveTo(this.node.join(tenant));
  }

  private moveTo(owner: TenantFlow): void {
    for (const assembler of this.held.keys()) {
      if (this.owner.paused.delete(assembler)) assembler.resume();
    }
    this.owner = owner;
    this.inFlight.moveTo(owner.inFlight);
    this.outbound.moveTo(owner.outbound);
  }

  /** Creates the accounting for one call. */
  call(): CallFlow {
    return new CallFlow(this);
  }

  /** Returns false if the stream must be refused, because the client still uses wide windows. */
  streamOpened(): boolean {
    this.streams++;
    this.adjustWindows();
    if (!this.mayWiden || this.streams <= constants.grpcFullWindowStreams) return true;
    return this.session?.localSettings.initialWindowSize !== constants.grpcWindowBytesWide;
  }

  streamClosed(): void {
    this.streams--;
    if (this.streams === 0 && this.owner !== this.node.noTenant) {
      this.node.leave(this.owner);
      this.moveTo(this.node.noTenant);
    }
    this.adjustWindows();
  }

  /** Shrinks the stream windows while there are many streams, so that their sum stays small. */
  private adjustWindows(): void {
    const { session, streams, windowBytes } = this;
    const { grpcFullWindowStreams, grpcWindowBytesReduced, grpcWindowBytesWide } = constants;
    const isReduced = windowBytes === grpcWindowBytesReduced;
    if (streams > grpcFullWindowStreams / (isReduced ? 2 : 1)) {
      this.windowBytes = grpcWindowBytesReduced;
    } else {
      const wideStreams =
        constants.grpcWideWindowStreams / (windowBytes < grpcWindowBytesWide ? 2 : 1);
      const isWide = this.mayWiden && streams <= wideStreams;
      this.windowBytes = isWide ? grpcWindowBytesWide : constants.grpcWindowBytes;
    }
    if (this.windowBytes === windowBytes || session === null || session.destroyed) return;
    session.settings({ initialWindowSize: this.windowBytes });
  }

  /** With the default window, a client waits for the server twice per 64 KiB that it sends. */
  private requestWideWindows(): void {
    const { node, session } = this;
    if (this.mayWiden || node.wideWindowsLeft === 0 || this.owner === node.noTenant) return;
    if (session === null || session.destroyed) return;
    this.mayWiden = true;
    node.wideWindowsLeft--;
    session.once("close", () => node.wideWindowsLeft++);
    session.setLocalWindowSize(2 * constants.grpcWindowBytesWide);
    this.adjustWindows();
  }

  setHeld(assembler: MessageAssembler, bytes: number): void {
    const before = this.held.get(assembler) ?? 0;
    if (bytes === before) return;
    this.bytes += bytes - before;
    if (bytes > 0) this.held.set(assembler, bytes);
    else this.forget(assembler);
    if (assembler.messageBytes > constants.grpcWindowBytes / 2) this.requestWideWindows();
    const isLarge = before === 0 && assembler.messageBytes > constants.grpcFirstMessageBytes;
    if (isLarge && this.owner.isBacklogged) this.owner.paused.add(assembler);
    if (this.owner.paused.has(assembler)) assembler.pause();
    this.node.partial.hold(this, this.bytes);
    if (bytes > before) this.maybePause(assembler);
    else this.maybeResume();
  }

  private forget(assembler: MessageAssembler): void {
    this.held.delete(assembler);
    this.paused.delete(assembler);
    this.owner.paused.delete(assembler);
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
    for (const assembler of all) this.owner.paused.delete(assembler);
    for (const assembler of all) assembler.evict();
  }
}

/** The accounting for one call, excluding partial messages. */
export class CallFlow {
  readonly connection: ConnectionFlow;
  readonly inFlight: Usage;
  readonly outbound: Usage;
  private readonly names: Usage;
  private isClosed = false;

  constructor(connection: ConnectionFlow) {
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
    const { inFlight, connection } = this;
    if (
      inFlight.bytes > constants.grpcInboundBytes ||
      inFlight.frames > constants.grpcInboundFrames
    )
      return true;
    if (inFlight.bytes <= constants.grpcInboundShare) return false;
    return (
      connection.inFlight.bytes > constants.grpcInboundBytesConnection || connection.owner.isFull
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
      this.connection.owner.isCongested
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
