/**
 * Chooses the address at which a peer is dialed. A node may have moved, so all addresses known for
 * it are tried in turn: the listed one, its alternatives, and the one that the peer announced when it
 * last connected to this node. An address that works is used until it fails.
 */
import type { ListedPeer } from "./transport.ts";

export class PeerAddresses {
  private listed: readonly string[] = [];
  private announced: string | null = null;
  /** The address of the last outbound connection, which may no longer be listed. */
  private reached: string | null = null;
  /** The addresses that have failed in the current round. */
  private readonly failures = new Set<string>();

  /** The listed addresses. Unlike an announced one, they can vouch for a certificate. */
  get trusted(): readonly string[] {
    return this.listed;
  }

  /** All addresses, in the order in which they are tried. */
  get all(): readonly string[] {
    const all = [this.reached, ...this.listed, this.announced];
    return [...new Set(all.filter((address) => address !== null))];
  }

  /** Replaces the listed addresses. Returns whether one of them is new. */
  list({ raft, alternatives = [] }: ListedPeer): boolean {
    const before = this.listed;
    this.listed = [raft, ...alternatives];
    return this.listed.some((address) => !before.includes(address));
  }

  /** Records that the peer is running, and the address that it believes it has. */
  announce(address: string): void {
    this.announced = address === "" ? null : address;
    this.failures.clear();
  }

  /** Returns the address for the next attempt. */
  next(): string {
    const { all } = this;
    if (all.every((address) => this.failures.has(address))) this.failures.clear();
    return all.find((address) => !this.failures.has(address)) ?? "";
  }

  succeeded(address: string): void {
    this.reached = address;
    this.failures.clear();
  }

  failed(address: string): void {
    this.failures.add(address);
  }
}
