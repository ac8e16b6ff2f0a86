/**
 * Opens a point-in-time copy of any shard: from the local replica, or else from the shard's leader.
 *
 * A remote copy is opened, read in chunks and closed with requests of kind `rpcKinds.copy`. The
 * reader renews it while it waits for its turn, so that the copies of a reader that has died expire.
 *
 *   request    u8 operation, u32 copy id; for `read` also the file's index u32 and the offset u48
 *   response   for `open` the copy id and the files, JSON; for `read` the bytes
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Replica } from "../../../engine/shard/replication/replica.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreCopy, StoreFile } from "../../../engine/storage/store-copy.ts";
import type { RemoteShard } from "../../router/remote/remote-shard.ts";
import type { PeerRequest } from "../../router/remote/rpc-client.ts";
import { rpcKinds } from "../../router/remote/rpc-codec.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import { noLeader, type ShardRoutes } from "../../router/shard-routes.ts";

export interface ShardCopiesDeps extends Pick<Effects, "timers" | "random"> {
  readonly routes: Pick<ShardRoutes, "remote">;
  readonly replicaOf: (shard: number) => Pick<Replica, "copyStore"> | null;
}

const operations = { open: 0, read: 1, renew: 2, close: 3 } as const;
/** How long a copy stays open without a request, ms. It retains files that its store has deleted. */
const expiryMs = 60_000;
/** The maximum number of copies that are open for other nodes: two backups of every shard. */
const servedMax = 2 * constants.shards;

interface ServedCopy {
  readonly copy: StoreCopy;
  timer: TimerHandle | null;
}

export class ShardCopies {
  private readonly deps: ShardCopiesDeps;
  /** The copies that are open for other nodes, by id. */
  private readonly served = new Map<number, ServedCopy>();

  constructor(deps: ShardCopiesDeps) {
    this.deps = deps;
  }

  /**
   * Returns a copy that contains every write acknowledged before the call.
   * @throws QueueError no_leader, overloaded, unknown_outcome; StorageError io
   */
  open(shard: number): Promise<StoreCopy> {
    const { replicaOf, routes } = this.deps;
    const replica = replicaOf(shard);
    if (replica) return replica.copyStore();
    const remote = routes.remote(shard);
    return remote ? this.openRemote(remote) : Promise.reject(noLeader());
  }

  private async openRemote(remote: RemoteShard): Promise<StoreCopy> {
    const send = (operation: number, copyId = 0, file = 0, at = 0) => {
      const out = new ByteWriter(16);
      out.u8(operation);
      out.u32(copyId);
      out.u32(file);
      out.u48(at);
      return remote.request(rpcKinds.copy, out.finish(), (body) => body);
    };
    const opened = (await send(operations.open)).toString();
    const { id, files } = JSON.parse(opened) as { id: number; files: StoreFile[] };
    let timer: TimerHandle;
    const renewLater = () => {
      timer = this.deps.timers.after(expiryMs / 4, () => {
        renewLater();
        send(operations.renew, id).catch(ignoreQueueError);
      });
    };
    renewLater();
    return {
      files,
      read: (file, at) => send(operations.read, id, files.indexOf(file), at),
      close() {
        timer.cancel();
        send(operations.close, id).catch(ignoreQueueError);
      },
    };
  }

  /** Handles another node's request. @throws DecodeError */
  handleRequest(request: PeerRequest): void {
    const input = new ByteReader(request.body);
    const [operation, id, file, at] = [input.u8(), input.u32(), input.u32(), input.u48()];
    if (operation > operations.close) throw new DecodeError(`copy operation ${operation}`);
    const response =
      operation === operations.open ? this.serve(request.shard) : this.use(operation, id, file, at);
    response.then(
      (body) => request.reply([body]),
      (error: unknown) =>
        request.reject(error instanceof QueueError ? error : copyFailed((error as Error).message)),
    );
  }

  private async serve(shard: number): Promise<Buffer> {
    const replica = this.deps.replicaOf(shard);
    if (!replica) throw noLeader();
    if (this.served.size >= servedMax) throw copyFailed("too many backups are in progress");
    const copy = await replica.copyStore();
    // Random, so that an id from before a restart finds no other copy.
    let id = Math.floor(this.deps.random.unit() * 2 ** 31);
    while (this.served.has(id)) id++;
    this.renew(id, { copy, timer: null });
    return Buffer.from(JSON.stringify({ id, files: copy.files }));
  }

  private async use(operation: number, id: number, index: number, at: number): Promise<Buffer> {
    const served = this.served.get(id);
    if (!served) throw copyFailed("the copy of the shard has expired");
    if (operation === operations.close) this.release(id);
    else this.renew(id, served);
    if (operation !== operations.read) return Buffer.alloc(0);
    const file = served.copy.files[index];
    if (!file || at >= file.bytes) throw new StorageError("io", "read beyond the end of the copy");
    return served.copy.read(file, at, constants.snapshotChunkBytes);
  }

  private renew(id: number, served: ServedCopy): void {
    served.timer?.cancel();
    served.timer = this.deps.timers.after(expiryMs, () => this.release(id));
    this.served.set(id, served);
  }

  private release(id: number): void {
    const served = this.served.get(id);
    this.served.delete(id);
    served?.timer?.cancel();
    served?.copy.close();
  }

  stop(): void {
    for (const id of this.served.keys()) this.release(id);
  }
}

function copyFailed(reason: string): QueueError {
  return new QueueError("overloaded", reason);
}
