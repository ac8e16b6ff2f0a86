/** Helpers for the transport contract: nodes that record the events of their transports. */
import assert from "node:assert/strict";
import { type StoreId, toStoreId } from "../../src/common/base/brand.ts";
import type {
  Channel,
  NodeAddress,
  NodeIdentity,
  RejectionReason,
  Transport,
  TransportListener,
} from "../../src/engine/transport/transport.ts";

export interface NodeNames {
  readonly nodeId: string;
  readonly storeId: number;
  readonly clusterId: string;
}

export interface TransportHarness {
  /**
   * Creates a node's transport without starting it. After a second call with the same id, peers
   * connect to the new transport; connections to the earlier one stay open.
   */
  create(names: NodeNames): Transport;
  /** Returns the address at which one node reaches another. */
  address(to: string, from: string): NodeAddress;
  /** Advances time until the condition holds. Rejects after a minute. */
  settle(until: () => boolean): Promise<void>;
  /** Drops everything that `from` sends to `to`, and leaves their connections open. */
  silence(from: string, to: string): void;
  /** Undoes all calls of `silence`. */
  heal(): void;
  end(): Promise<void>;
}

/** The fixture that the suite's tests share. */
export interface TransportFixture {
  /** The harness of the running test. */
  readonly harness: TransportHarness;
  node(nodeId: string, storeId?: number, clusterId?: string): ClusterNode;
  /** Starts the nodes, each with all others as peers. */
  start(...nodes: ClusterNode[]): Promise<void>;
  /** Returns two connected nodes. */
  pair(): Promise<readonly [ClusterNode, ClusterNode]>;
}

export const clusterIds = { one: "11".repeat(16), two: "22".repeat(16) } as const;

export interface SeenFrame {
  readonly from: StoreId;
  readonly channel: Channel;
  readonly group: number;
  readonly type: number;
  readonly body: Buffer;
}

export class ClusterNode implements TransportListener {
  readonly nodeId: string;
  readonly storeId: StoreId;
  readonly transport: Transport;
  /** `connected <node>`, and `disconnected <store> reset` or `silent`, in order. */
  readonly events: string[] = [];
  readonly peers: NodeIdentity[] = [];
  readonly frames: SeenFrame[] = [];
  readonly refusals: RejectionReason[] = [];
  private readonly present = new Set<StoreId>();
  private isClosed = false;

  constructor(names: NodeNames, transport: Transport) {
    this.nodeId = names.nodeId;
    this.storeId = toStoreId(names.storeId);
    this.transport = transport;
  }

  start(): Promise<void> {
    return this.transport.start(this);
  }

  async close(): Promise<void> {
    if (this.isClosed) return;
    this.isClosed = true;
    await this.transport.close();
  }

  sees(other: ClusterNode): boolean {
    return this.present.has(other.storeId);
  }

  /** Returns the number of events that begin with `start`. */
  count(start: string): number {
    return this.events.filter((event) => event.startsWith(start)).length;
  }

  send(to: ClusterNode, channel: Channel, group: number, type: number, text: string): boolean {
    return this.transport.send(to.storeId, channel, group, type, [Buffer.from(text)]);
  }

  frame(from: StoreId, channel: Channel, group: number, type: number, body: Buffer): void {
    assert.ok(this.present.has(from), `a frame from ${from}, which is not connected`);
    this.frames.push({ from, channel, group, type, body });
  }

  connected(peer: NodeIdentity): void {
    assert.ok(!this.present.has(peer.storeId), `${peer.storeId} is already connected`);
    this.present.add(peer.storeId);
    this.peers.push(peer);
    this.events.push(`connected ${peer.nodeId}`);
  }

  disconnected(storeId: StoreId, reset: boolean): void {
    assert.ok(this.present.delete(storeId), `${storeId} was not connected`);
    this.events.push(`disconnected ${storeId} ${reset ? "reset" : "silent"}`);
  }

  rejected(_address: string, reason: RejectionReason): void {
    this.refusals.push(reason);
  }
}
