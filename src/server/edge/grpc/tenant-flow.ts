/**
 * What the connections of one tenant have in progress. The limits per connection leave a tenant with
 * many connections unbounded, and those per node would stop all tenants alike.
 */
import type { BufferBudget } from "../../../common/base/constants/budget.ts";
import type { MessageAssembler } from "./assembler.ts";

/** Counts frames and bytes, and adds them to its parent's count too. */
export class Usage {
  frames = 0;
  bytes = 0;
  private parent: Usage | null;
  private readonly onRelease: (() => void) | null;

  constructor(parent: Usage | null, onRelease: (() => void) | null = null) {
    this.parent = parent;
    this.onRelease = onRelease;
  }

  add(frames: number, bytes: number): void {
    this.frames += frames;
    this.bytes += bytes;
    this.parent?.add(frames, bytes);
    if (bytes < 0) this.onRelease?.();
  }

  clear(): void {
    this.add(-this.frames, -this.bytes);
  }

  moveTo(parent: Usage): void {
    this.parent?.add(-this.frames, -this.bytes);
    this.parent = parent;
    parent.add(this.frames, this.bytes);
  }
}

interface NodeUsage {
  readonly bounds: BufferBudget;
  readonly inFlight: Usage;
  readonly outbound: Usage;
}

/** The fraction of a node's limit that a tenant may use, whatever the others hold. */
const guaranteedShare = 1 / 8;
/**
 * Every stream may have one message of any size in each direction. At this multiple of the node's
 * limit, even that one waits if it is large.
 */
const backlogFactor = 4;

export class TenantFlow {
  readonly name: string;
  readonly inFlight: Usage;
  readonly outbound: Usage;
  /** The connections that count toward this tenant. */
  connections = 0;
  /** The calls that have started a large message, and wait until less is in flight. */
  readonly paused = new Set<MessageAssembler>();
  private readonly node: NodeUsage;
  private blocks = 0;
  private readonly waiting = new Set<BlockReservation>();

  constructor(name: string, node: NodeUsage) {
    this.name = name;
    this.node = node;
    this.inFlight = new Usage(node.inFlight, () => this.resume());
    this.outbound = new Usage(node.outbound);
  }

  /** Whether the node has too much in flight, and this tenant more than its share. */
  get isFull(): boolean {
    const max = this.node.bounds.grpcInboundBytesNode;
    return this.node.inFlight.bytes > max && this.inFlight.bytes > max * guaranteedShare;
  }

  /** The same for unread output. */
  get isCongested(): boolean {
    const max = this.node.bounds.grpcOutboundBytesNode;
    return this.node.outbound.bytes > max && this.outbound.bytes > max * guaranteedShare;
  }

  /** Whether so much output is unread that no large task may be delivered. */
  get isOutputFull(): boolean {
    const max = this.node.bounds.grpcOutboundBytesNode;
    return this.node.outbound.bytes > max * backlogFactor && this.outbound.bytes > max;
  }

  /** Whether a call that starts a large message must wait. */
  get isBacklogged(): boolean {
    const max = this.node.bounds.grpcInboundBytesNode;
    if (this.paused.size > 0) return true;
    return this.node.inFlight.bytes > max * backlogFactor && this.inFlight.bytes > max;
  }

  /** Resumes one call for each frame that ends, and all calls when no other frame would. */
  private resume(): void {
    if (this.paused.size === 0) return;
    if (this.inFlight.bytes > this.node.bounds.grpcInboundBytesNode * backlogFactor) return;
    for (const assembler of this.paused) {
      this.paused.delete(assembler);
      assembler.resume();
      if (this.inFlight.frames > 0) return;
    }
  }

  /** Returns whether a reservation of this size would be granted at once. */
  hasFreeBlocks(blocks: number): boolean {
    return this.waiting.size === 0 && this.blocks + blocks <= this.node.bounds.grpcCreateBlocks;
  }

  /** Reserves blocks for a part of a create batch. Reservations are granted in order. */
  reserveBlocks(blocks: number): BlockReservation {
    const reservation: BlockReservation = {
      blocks,
      isGranted: false,
      onGranted: () => undefined,
      reduceTo: (fewer) => {
        if (fewer >= reservation.blocks) return;
        if (reservation.isGranted) this.blocks -= reservation.blocks - fewer;
        reservation.blocks = fewer;
        this.grant();
      },
    };
    this.waiting.add(reservation);
    this.grant();
    return reservation;
  }

  private grant(): void {
    for (const next of this.waiting) {
      if (this.blocks + next.blocks > this.node.bounds.grpcCreateBlocks) return;
      this.waiting.delete(next);
      this.blocks += next.blocks;
      next.isGranted = true;
      next.onGranted();
    }
  }
}

export interface BlockReservation {
  blocks: number;
  isGranted: boolean;
  /** Called if it is granted after `reserveBlocks` has returned. */
  onGranted: () => void;
  /** Releases the excess; 0 releases everything. */
  reduceTo(blocks: number): void;
}
