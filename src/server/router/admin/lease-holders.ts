/**
 * Finds the address and client of the worker that holds a task. Only the worker's own node knows
 * them, which keeps them out of the log. A node that has forgotten a worker learns it again from
 * the next heartbeat.
 */

import { decodeJson, encodeJson } from "../../../common/base/codec.ts";
import { unmapAddress } from "../../../common/base/listener.ts";
import { type BroadcastDeps, broadcast } from "../remote/broadcast.ts";
import type { PeerRequest } from "../remote/rpc-client.ts";
import { rpcKinds } from "../remote/rpc-codec.ts";

export interface Lease {
  readonly tenant: string;
  /** The formatted task id. */
  readonly id: string;
  /** 0 if the worker gave only its id. */
  readonly leaseToken: number;
  readonly workerId: string;
}

/** Where a worker's requests come from. */
export interface WorkerOrigin {
  /** The IP address of the remote end of the connection, which may be a proxy. */
  readonly address: string;
  /** The start of the User-Agent header, or "". */
  readonly client: string;
}

export interface HolderInfo extends WorkerOrigin {
  /** The node that the worker is connected to. */
  readonly node: string;
}

export interface LeaseHoldersDeps extends BroadcastDeps {
  readonly nodeId: string;
  /** Returns the origin of the local gRPC stream that holds a lease, or null. */
  readonly ofStream: (lease: Lease) => WorkerOrigin | null;
}

/** A node remembers between this many and twice this many leases of HTTP workers. */
const leasesKept = 5_000;
const clientChars = 128;

export function workerOriginOf(remote: string, userAgent = ""): WorkerOrigin {
  const address = unmapAddress(remote);
  if (userAgent.length <= clientChars) return { address, client: userAgent };
  // Copied, because a slice would keep the whole header in memory.
  return { address, client: Buffer.from(userAgent.slice(0, clientChars)).toString() };
}

export class LeaseHolders {
  private readonly deps: LeaseHoldersDeps;
  /** By task id. */
  private recent = new Map<string, readonly [Lease, WorkerOrigin]>();
  private older = new Map<string, readonly [Lease, WorkerOrigin]>();

  constructor(deps: LeaseHoldersDeps) {
    this.deps = deps;
  }

  /** Records a lease that was claimed or renewed over HTTP. */
  record(lease: Lease, origin: WorkerOrigin): void {
    if (this.recent.size === leasesKept) [this.older, this.recent] = [this.recent, new Map()];
    this.recent.set(lease.id, [lease, origin]);
  }

  /** Returns the holder, or null if no reachable node knows it. Never rejects. */
  async find({ tenant, id, leaseToken, workerId }: Lease): Promise<HolderInfo | null> {
    const lease = { tenant, id, leaseToken, workerId };
    return (
      this.findLocal(lease) ??
      (await broadcast<HolderInfo>(this.deps, rpcKinds.holder, lease))[0] ??
      null
    );
  }

  /** Handles another node's request. */
  handleRequest(request: PeerRequest): void {
    request.reply([encodeJson(this.findLocal(decodeJson<Lease>(request.body)))]);
  }

  private findLocal(lease: Lease): HolderInfo | null {
    const [recorded, ofHttp] = this.recent.get(lease.id) ?? this.older.get(lease.id) ?? [];
    const isSame =
      recorded?.leaseToken === 0
        ? recorded.workerId === lease.workerId
        : recorded?.leaseToken === lease.leaseToken;
    const origin = isSame ? ofHttp : this.deps.ofStream(lease);
    return origin ? { ...origin, node: this.deps.nodeId } : null;
  }
}
