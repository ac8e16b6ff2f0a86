/** A proxy that forwards a shard's commands to its remote leader. */
import type { ShardId, StoreId } from "../../../common/base/brand.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { decodeWith } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { ClaimCommand } from "../../../engine/queue/command.ts";
import type { Command, ModuleRegistry } from "../../../engine/queue/registry.ts";
import type { CommandCallback, CreateDraft } from "../../../engine/shard/proposer.ts";
import { decodeGrants } from "./grant-codec.ts";
import type { RpcCallback, RpcClient } from "./rpc-client.ts";
import {
  decodeCommandResult,
  draftResultCodec,
  encodeCommand,
  encodeDraft,
  rpcKinds,
} from "./rpc-codec.ts";

/** The destination of a shard's commands: the local leader, or a proxy for a remote one. */
export interface ShardTarget {
  readonly id: ShardId;
  /** Returns whether the tenant may submit another `bytes`. */
  hasCapacity(tenant: string, bytes: number): boolean;
  /** Describes the maximum that makes `hasCapacity` false. */
  overloadReason(tenant: string, bytes: number): string;
  submit(command: Command, bulkBytes: number, callback: CommandCallback): void;
  create(draft: CreateDraft): void;
}

/** The outcome of a forwarded claim. */
export type RemoteClaim =
  | ({ readonly kind: "claimed" } & ReturnType<typeof decodeGrants>)
  | { readonly kind: "failed"; readonly error: QueueError };

export interface RemoteOptions {
  readonly registry: ModuleRegistry;
  /** Whether the caller can follow a redirect. Otherwise it gets a retryable error. */
  readonly redirects: boolean;
  /** Returns the error if the other node may not be able to decode the command yet, or null. */
  upgradeError(command: Command): QueueError | null;
}

export class RemoteShard implements ShardTarget {
  readonly id: ShardId;
  private readonly calls: RpcClient;
  readonly to: StoreId;
  private readonly options: RemoteOptions;

  constructor(id: ShardId, calls: RpcClient, to: StoreId, options: RemoteOptions) {
    this.id = id;
    this.calls = calls;
    this.to = to;
    this.options = options;
  }

  /** Returns true: `RpcClient` limits the number of calls and rejects them individually. */
  hasCapacity(): boolean {
    return true;
  }

  overloadReason(): string {
    return "too many requests are in flight to another node";
  }

  submit(command: Command, bulkBytes: number, callback: CommandCallback): void {
    const upgradeError = this.options.upgradeError(command);
    if (upgradeError) {
      this.calls.fail(callback, upgradeError);
      return;
    }
    this.call(rpcKinds.command, [encodeCommand(this.options.registry, command, bulkBytes)], {
      done: (body) => callback.done(decodeCommandResult(this.options.registry, command, body)),
      failed: (error) => callback.failed(error),
    });
  }

  create(draft: CreateDraft): void {
    this.call(rpcKinds.create, encodeDraft(draft), {
      done: (body) => {
        const { result, blockKey, firstOffset } = decodeWith(draftResultCodec, body);
        draft.done(result, blockKey, firstOffset);
      },
      failed: (error) => draft.failed(error),
    });
  }

  claim(command: ClaimCommand, done: (outcome: RemoteClaim) => void): void {
    this.call(rpcKinds.claim, [encodeCommand(this.options.registry, command, 0)], {
      done: (body) => done({ kind: "claimed", ...decodeGrants(body) }),
      failed: (error) => done({ kind: "failed", error }),
    });
  }

  /**
   * Sends a read request for the shard.
   * @throws QueueError
   */
  request<T>(kind: number, body: Buffer, decode: (body: Buffer) => T): Promise<T> {
    return new Promise((resolve, reject) => {
      this.call(kind, [body], { done: (response) => resolve(decode(response)), failed: reject });
    });
  }

  private call(kind: number, parts: readonly Uint8Array[], response: RpcCallback): void {
    const { calls, to, id: shard } = this;
    calls.call(to, { shard, kind }, parts, {
      ...catchDecodeError(response),
      failed: (error) => response.failed(this.options.redirects ? error : withoutRedirect(error)),
    });
  }
}

/** Turns a redirect into a retryable error: this node will soon learn the new leader. */
function withoutRedirect(error: QueueError): QueueError {
  if (error.code !== "not_leader") return error;
  return new QueueError("no_leader", error.message, { retryAfterSeconds: 1 });
}

/** Wraps a callback so that an undecodable response fails with `unknown_outcome`. */
export function catchDecodeError(response: RpcCallback): RpcCallback {
  return {
    failed: (error) => response.failed(error),
    done(body) {
      try {
        response.done(body);
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
        response.failed(
          new QueueError("unknown_outcome", "the leader's response cannot be decoded"),
        );
      }
    },
  };
}
