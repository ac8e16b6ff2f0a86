/**
 * Connects this process's router with all other routers: those of other nodes, and those of this
 * node's other processes. Each has its own calls, waiting claims and workers, so each has its own
 * *address*. The primary process of another node has that node's store id. Any other process gets an
 * alias, which only this process knows and which ends with the connection.
 *
 * Between nodes, two frames of `nodeGroup` support this:
 *
 *   addressed   u8 receiving process, u8 sending process, u8 type, and the router's frame
 *   processes   for each shard, the u8 number of the sender's process that runs it
 *
 * Frames between two primaries are not wrapped, so nodes with one process use neither.
 */
import { type StoreId, toStoreId } from "../../../common/base/brand.ts";
import { ByteReader } from "../../../common/base/bytes.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { nodeFrames } from "../../../engine/shard/replication/replica-frames.ts";
import {
  type NodeIdentity,
  nodeGroup,
  type Transport,
} from "../../../engine/transport/transport.ts";
import { isWorkFrame } from "../../router/claims/work-frames.ts";
import { RpcClient } from "../../router/remote/rpc-client.ts";
import type { ClusterView, PeerFrames, PeerReceiver } from "../../router/shard-routes.ts";

export interface ProcessPeersDeps extends Pick<Effects, "timers" | "random"> {
  readonly self: StoreId;
  /** The connections to other nodes; null on a standalone node. */
  readonly transport: Pick<Transport, "send"> | null;
  /** The connections to this node's other processes; null if it has none. */
  readonly siblings: Siblings | null;
}

export interface Siblings {
  /** The number of this process. */
  readonly process: number;
  send(process: number, type: number, parts: readonly Uint8Array[]): boolean;
}

interface PeerNode {
  readonly storeId: StoreId;
  /** The addresses of its connected processes, by number. */
  readonly addresses: Map<number, StoreId>;
}

export class ProcessPeers implements PeerFrames {
  readonly self: StoreId;
  readonly calls: RpcClient;
  private readonly deps: ProcessPeersDeps;
  private readonly process: number;
  private readonly nodes = new Map<StoreId, PeerNode>();
  /** For this node and each one with several processes, the process of each shard. */
  private readonly owners = new Map<StoreId, ArrayLike<number>>();
  private readonly processes = new Map<StoreId, { node: PeerNode; process: number }>();
  private readonly listeners = new Set<() => void>();
  private receiver: PeerReceiver | null = null;
  private lastAlias = 0;

  constructor(deps: ProcessPeersDeps) {
    this.deps = deps;
    this.self = deps.self;
    this.process = deps.siblings?.process ?? 0;
    const send: Transport["send"] = (to, _channel, _group, type, parts) =>
      this.send(to, type, parts);
    const isConnected = (to: StoreId) => this.processes.has(to);
    this.calls = new RpcClient({ ...deps, transport: { send }, isConnected });
  }

  /** Returns the address of the process that runs a node's replica; null if it is not connected. */
  addressOf(storeId: StoreId, shard: number): StoreId | null {
    return this.nodes.get(storeId)?.addresses.get(this.owners.get(storeId)?.[shard] ?? 0) ?? null;
  }

  /** Returns the connected processes, of all nodes or only of this one. */
  list(isOwnOnly = false): readonly { readonly storeId: StoreId; readonly connected: true }[] {
    return [...this.processes].flatMap(([storeId, { node }]) =>
      isOwnOnly && node.storeId !== this.self ? [] : { storeId, connected: true },
    );
  }

  /**
   * Returns the router's view, in which leaders have the addresses of their processes. Clients cannot
   * choose a process, so a node with several always forwards.
   * @param nodes - the nodes that lead, including this one if another of its processes does
   */
  viewOf(nodes: Pick<ClusterView, "leaderOf">, forward: boolean): ClusterView {
    return {
      calls: this.calls,
      peers: this,
      forward: forward || this.deps.siblings !== null,
      onRoutes: (listener) => this.listeners.add(listener),
      leaderOf: (shard) => {
        const leader = nodes.leaderOf(shard);
        const storeId = leader && this.addressOf(leader.storeId, shard);
        if (leader && storeId && storeId !== leader.storeId) return { ...leader, storeId };
        return leader?.storeId === this.self ? null : leader;
      },
    };
  }

  /** Sets the process of each shard on this node. The primary announces it to the other nodes. */
  setOwners(owners: readonly number[]): void {
    this.owners.set(this.self, owners);
    for (const node of this.nodes.values()) this.announce(node);
    this.notify();
  }

  handle(receiver: PeerReceiver): void {
    this.receiver = receiver;
    for (const address of this.processes.keys()) receiver.connected(address);
  }

  send(to: StoreId, type: number, parts: readonly Uint8Array[]): boolean {
    const { transport, siblings } = this.deps;
    const target = this.processes.get(to);
    if (!target) return false;
    const { node, process } = target;
    if (node.storeId === this.self) return siblings?.send(process, type, parts) === true;
    if (process === 0 && this.process === 0)
      return transport?.send(to, "bulk", nodeGroup, type, parts) === true;
    const wrapped = [Uint8Array.of(process, this.process, type), ...parts];
    return transport?.send(node.storeId, "bulk", nodeGroup, nodeFrames.addressed, wrapped) === true;
  }

  /** @param process - the sender, unless the frame names it @throws DecodeError */
  frame(from: StoreId, type: number, body: Buffer, process = 0): void {
    const node = this.nodes.get(from);
    if (!node) return;
    if (type === nodeFrames.processes) {
      this.owners.set(from, body);
      for (const owner of body) this.obtainAddress(node, owner);
      this.notify();
    } else if (type === nodeFrames.addressed) {
      const input = new ByteReader(body);
      const [receiver, sender, inner] = [input.u8(), input.u8(), input.u8()];
      if (receiver === this.process) this.deliver(node, sender, inner, body.subarray(3));
    } else this.deliver(node, process, type, body);
  }

  /** @param process - which of this node's processes has connected; 0 for another node */
  connected({ storeId }: Pick<NodeIdentity, "storeId">, process = 0): void {
    const node = this.nodes.get(storeId) ?? { storeId, addresses: new Map() };
    this.nodes.set(storeId, node);
    this.announce(node);
    this.obtainAddress(node, process);
    this.notify();
  }

  /** @param process - one of this node's processes; undefined for all of another node */
  disconnected(storeId: StoreId, process?: number): void {
    const addresses = this.nodes.get(storeId)?.addresses ?? new Map<number, StoreId>();
    if (storeId !== this.self) {
      this.nodes.delete(storeId);
      this.owners.delete(storeId);
    }
    for (const [number, address] of addresses) {
      if (number !== (process ?? number)) continue;
      addresses.delete(number);
      this.processes.delete(address);
      this.calls.peerGone(address);
      this.receiver?.disconnected(address);
    }
    this.notify();
  }

  private deliver(node: PeerNode, process: number, type: number, body: Buffer): void {
    // This frame may have overtaken the announcement of its sender.
    const from = this.obtainAddress(node, process);
    if (isWorkFrame(type)) this.receiver?.frame(from, type, body);
    else this.calls.frame(from, type, body);
  }

  private obtainAddress(node: PeerNode, process: number): StoreId {
    const known = node.addresses.get(process);
    if (known !== undefined) return known;
    const isAlias = process > 0 || node.storeId === this.self;
    // Store ids are odd.
    const address = isAlias ? toStoreId(2 * ++this.lastAlias) : node.storeId;
    node.addresses.set(process, address);
    this.processes.set(address, { node, process });
    this.receiver?.connected(address);
    return address;
  }

  private announce({ storeId }: PeerNode): void {
    const owners = this.owners.get(this.self);
    if (!owners || this.process > 0 || storeId === this.self) return;
    const body = [Uint8Array.from(owners)];
    this.deps.transport?.send(storeId, "control", nodeGroup, nodeFrames.processes, body);
  }

  /** Notifies the router that its routes may have changed. */
  notify(): void {
    for (const listener of this.listeners) listener();
  }
}
