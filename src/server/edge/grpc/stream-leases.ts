/**
 * The leases that one worker stream holds: a hash table from task id to token and expiry. It is
 * columnar (44 bytes per slot) because every delivered task passes through it. It uses open
 * addressing with linear probing and backward-shift deletion, so there are no tombstones.
 */

const slotsMin = 64;
/** Allowance for clock skew between the leader and this node before a lease counts as expired. */
const clockMarginMs = 60_000;

export interface StreamLease {
  readonly token: number;
  readonly untilMs: number;
  /** The wall clock time, used to evict long-expired leases. */
  readonly nowMs: number;
  /** The length in ms to which an initial lease must be extended (initial-leases.ts). */
  readonly fullMs?: number;
  /** The number of the frame that delivered an initial lease. */
  readonly frame?: number;
}

export class StreamLeases {
  /** Invariant: at most half of the slots are used. */
  size = 0;
  private slots = 0;
  private ids = Buffer.alloc(0);
  /** 0 = the slot is free. */
  private tokens = new Float64Array(0);
  private untilMs = new Float64Array(0);
  /** 0 = the lease was granted with its full length. */
  private fullMs = new Uint32Array(0);
  /** 0 = the lease needs no extension. Negated while a heartbeat of the worker is in flight. */
  private frames = new Float64Array(0);

  /** Adds or renews a lease. */
  set(id: Uint8Array, at: number, lease: StreamLease): void {
    if ((this.size + 1) * 2 > this.slots) this.grow(lease.nowMs);
    const slot = this.find(id, at);
    if (this.tokens[slot] === 0) {
      this.size++;
      for (let i = 0; i < 16; i++) this.ids[slot * 16 + i] = id[at + i] as number;
    }
    this.tokens[slot] = lease.token;
    this.untilMs[slot] = lease.untilMs;
    this.fullMs[slot] = lease.fullMs ?? 0;
    this.frames[slot] = lease.frame ?? 0;
  }

  /** Returns the task's lease token, or 0 if it is not held. */
  token(id: Uint8Array, at: number): number {
    return this.slots === 0 ? 0 : (this.tokens[this.find(id, at)] as number);
  }

  /** Returns when the task's lease expires, or 0 if it is not held. */
  endMs(id: Uint8Array, at: number): number {
    return this.token(id, at) === 0 ? 0 : (this.untilMs[this.find(id, at)] as number);
  }

  /** Returns whether some lease lasts beyond this time. */
  hasLeaseAt(timeMs: number): boolean {
    return this.tokens.some(
      (token, slot) => token !== 0 && (this.untilMs[slot] as number) > timeMs,
    );
  }

  /** Updates the expiry of a held lease. */
  extend(id: Uint8Array, at: number, untilMs: number): void {
    if (this.token(id, at) === 0) return;
    const slot = this.find(id, at);
    this.untilMs[slot] = untilMs;
    this.frames[slot] = 0;
  }

  /**
   * Records whether a heartbeat of the worker is in flight for a lease.
   * @param token - 0 for whichever lease of the task is held
   * @returns the full length of a lease that was granted as an initial one, or else 0
   */
  setRenewing(id: Uint8Array, token: number, isRenewing: boolean): number {
    const heldToken = this.token(id, 0);
    if (heldToken === 0 || (token !== 0 && token !== heldToken)) return 0;
    const slot = this.find(id, 0);
    const frame = Math.abs(this.frames[slot] as number);
    this.frames[slot] = isRenewing ? -frame : frame;
    return this.fullMs[slot] as number;
  }

  delete(id: Uint8Array, at: number): void {
    if (this.slots === 0) return;
    let hole = this.find(id, at);
    if (this.tokens[hole] === 0) return;
    this.size--;
    const mask = this.slots - 1;
    for (let slot = (hole + 1) & mask; this.tokens[slot] !== 0; slot = (slot + 1) & mask) {
      const home = hash(this.ids, slot * 16) & mask;
      // An entry stays if its home slot is between the hole and its current slot.
      if (((slot - home) & mask) < ((slot - hole) & mask)) continue;
      this.move(slot, hole);
      hole = slot;
    }
    this.tokens[hole] = 0;
  }

  /** @param visit - the id is at ids[at..at+16) */
  forEach(visit: (ids: Buffer, at: number, token: number) => void): void {
    for (let slot = 0; slot < this.slots; slot++) {
      const token = this.tokens[slot] as number;
      if (token !== 0) visit(this.ids, slot * 16, token);
    }
  }

  /** Visits the initial leases that were delivered in the frames up to `frame`. */
  forEachInitialLease(
    frame: number,
    visit: (id: Buffer, token: number, fullMs: number) => void,
  ): void {
    for (let slot = 0; slot < this.slots; slot++) {
      const [token, delivered] = [this.tokens[slot] as number, this.frames[slot] as number];
      if (token === 0 || delivered <= 0 || delivered > frame) continue;
      const id = Buffer.from(this.ids.subarray(slot * 16, slot * 16 + 16));
      visit(id, token, this.fullMs[slot] as number);
    }
  }

  private find(id: Uint8Array, at: number): number {
    const mask = this.slots - 1;
    let slot = hash(id, at) & mask;
    while (this.tokens[slot] !== 0 && !this.isAt(slot, id, at)) slot = (slot + 1) & mask;
    return slot;
  }

  private isAt(slot: number, id: Uint8Array, at: number): boolean {
    // Compare from the end: the ids of one block differ in their last two bytes.
    for (let i = 15; i >= 0; i--) if (this.ids[slot * 16 + i] !== id[at + i]) return false;
    return true;
  }

  private move(from: number, to: number): void {
    this.ids.copyWithin(to * 16, from * 16, from * 16 + 16);
    this.tokens[to] = this.tokens[from] as number;
    this.untilMs[to] = this.untilMs[from] as number;
    this.fullMs[to] = this.fullMs[from] as number;
    this.frames[to] = this.frames[from] as number;
  }

  /** Rehashes the table to fit the leases that have not long expired. */
  private grow(nowMs: number): void {
    const { ids, tokens, untilMs, fullMs, frames, slots } = this;
    const isLive = (slot: number): boolean =>
      tokens[slot] !== 0 && (untilMs[slot] as number) + clockMarginMs > nowMs;
    let live = 0;
    for (let slot = 0; slot < slots; slot++) if (isLive(slot)) live++;
    this.slots = slotsMin;
    while (this.slots < live * 4) this.slots *= 2;
    this.size = live;
    this.ids = Buffer.alloc(this.slots * 16);
    this.tokens = new Float64Array(this.slots);
    this.untilMs = new Float64Array(this.slots);
    this.fullMs = new Uint32Array(this.slots);
    this.frames = new Float64Array(this.slots);
    for (let slot = 0; slot < slots; slot++) {
      if (!isLive(slot)) continue;
      const to = this.find(ids, slot * 16);
      ids.copy(this.ids, to * 16, slot * 16, slot * 16 + 16);
      this.tokens[to] = tokens[slot] as number;
      this.untilMs[to] = untilMs[slot] as number;
      this.fullMs[to] = fullMs[slot] as number;
      this.frames[to] = frames[slot] as number;
    }
  }
}

/** Hashes the bytes that vary: time, counter, offset and the last byte. */
function hash(id: Uint8Array, at: number): number {
  const low =
    (id[at + 15] as number) |
    ((id[at + 14] as number) << 8) |
    ((id[at + 7] as number) << 16) |
    ((id[at + 6] as number) << 24);
  const high =
    (id[at + 5] as number) |
    ((id[at + 4] as number) << 8) |
    ((id[at + 3] as number) << 16) |
    ((id[at + 2] as number) << 24);
  const mixed = Math.imul(low ^ Math.imul(high, 0x85ebca6b), 0x9e3779b1);
  return mixed ^ (mixed >>> 15);
}
