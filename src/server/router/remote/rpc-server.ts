/** Executes requests that other nodes forward to the shards that this node leads. */

import type { StoreId } from "../../../common/base/brand.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { encodeWith } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Grant } from "../../../common/base/task/grant.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import type { ClaimCommand, SettleCommand } from "../../../engine/queue/command.ts";
import type { Command, CommandResult, ModuleRegistry } from "../../../engine/queue/registry.ts";
import type { CommandCallback } from "../../../engine/shard/proposer.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { Admission } from "../admission.ts";
import { CreateSubmission, RefusedKeys } from "../create-submission.ts";
import { encodeGrants } from "./grant-codec.ts";
import type { PeerRequest } from "./rpc-client.ts";
import {
  decodeCommand,
  decodeDraft,
  draftResultCodec,
  encodeCommandResult,
  rpcKinds,
} from "./rpc-codec.ts";

export interface PeerRequestDeps {
  readonly registry: ModuleRegistry;
  /**
   * Returns the local replica if it leads the shard.
   * @throws QueueError not_leader, no_leader
   */
  leader(shard: number): Shard;
  readonly admission: Admission;
  /** Releases tasks that could not be delivered. */
  release(grants: readonly Grant[]): void;
  /** See `Waiters.withSkippedKeys`. */
  withSkippedKeys(shard: Shard, command: ClaimCommand): ClaimCommand;
  /** Called after the response to another node's claim has been sent. */
  claimed(from: StoreId, command: ClaimCommand): void;
  /** Handles the requests that do not write to a shard's log. */
  other(request: PeerRequest): void;
}

/** The maximum size of a settle item without its result, in bytes. */
const settleItemBytes = 40;

/** @throws QueueError, DecodeError */
export function executeForwarded(deps: PeerRequestDeps, request: PeerRequest): void {
  const { kind } = request;
  if (kind === rpcKinds.create) create(deps, request);
  else if (kind === rpcKinds.command) submit(deps, request);
  else if (kind === rpcKinds.claim) claim(deps, request);
  else deps.other(request);
}

function create(deps: PeerRequestDeps, request: PeerRequest): void {
  const tasks = decodeDraft(request.body);
  const shard = deps.leader(request.shard);
  const reservation = deps.admission.admitDraft(shard, tasks);
  shard.create({
    ...tasks,
    done: (result, blockKey, firstOffset) => {
      reservation?.release();
      request.reply([encodeWith(draftResultCodec, { result, blockKey, firstOffset })]);
    },
    failed: (error) => {
      reservation?.release();
      request.reject(error);
    },
  });
}

/** @throws DecodeError; QueueError upgrading for a command that only a later release has */
function decodeForwarded(registry: ModuleRegistry, body: Buffer): Command {
  try {
    return decodeCommand(registry, body);
  } catch (error) {
    if (!(error instanceof UnsupportedFormatError)) throw error;
    throw new QueueError("upgrading", "the leader's release does not support this request yet");
  }
}

function submit(deps: PeerRequestDeps, request: PeerRequest): void {
  const command = decodeForwarded(deps.registry, request.body);
  const shard = deps.leader(request.shard);
  const { length } = request.body;
  if (!isForwardable(deps.registry, command)) {
    throw new DecodeError(`a ${command.kind} cannot be forwarded`);
  }
  // The forwarding node checked only its own disk and memory. For a settle, the mean size counts.
  const type = deps.registry.commandType(command.kind);
  const resultBytes =
    command.kind === "settle"
      ? command.groups.length / command.count - settleItemBytes
      : (type?.resultBytes?.(command) ?? 0);
  const rejected =
    "tenant" in command && deps.admission.checkResultSize(command.tenant, resultBytes);
  if (rejected) throw rejected;
  if (type?.claims?.(command) && "tenant" in command)
    deps.admission.admitForwardedClaim(shard, command.tenant);
  const callback: CommandCallback = {
    done: (result) => request.reply([encodeCommandResult(deps.registry, command, result)]),
    failed: (error) => request.reject(error),
  };
  if (command.kind !== "create") {
    const admitted =
      command.kind === "settle" ? withStorableReports(deps.admission, command) : command;
    deps.admission.submit(shard, admitted, length, callback);
    return;
  }
  const refused = new RefusedKeys(
    (queue) => shard.state.findQueue(command.tenant, queue)?.settings ?? null,
  );
  const submission = new CreateSubmission(deps.admission, shard, refused, callback);
  for (const group of command.groups) submission.add(group);
  submission.submit();
}

/** Returns a settle without its progress reports, unless they can all be stored. */
function withStorableReports(admission: Admission, command: SettleCommand): SettleCommand {
  const { reports, ...rest } = command;
  const isStored = reports?.every(({ length }) => admission.acceptsReport(command.tenant, length));
  return isStored === false ? rest : command;
}

/** Only a tenant's commands may be forwarded. Claims have their own kind of request. */
function isForwardable(registry: ModuleRegistry, command: Command): boolean {
  if (command.kind === "create" || command.kind === "settle") return true;
  const admission = registry.commandType(command.kind)?.admission;
  return admission !== undefined && admission !== "leader" && "tenant" in command;
}

function claim(deps: PeerRequestDeps, request: PeerRequest): void {
  const command = decodeCommand(deps.registry, request.body);
  if (command.kind !== "claim") throw new DecodeError(`a ${command.kind} as a claim`);
  const shard = deps.leader(request.shard);
  deps.admission.admitForwardedClaim(shard, command.tenant);
  if (!hasWork(shard, command)) {
    // Log nothing for a claim that arrived too late.
    request.reply([encodeGrants([], shard.group.commitIndex)]);
    deps.claimed(request.from, command);
    return;
  }
  const inTurn = deps.withSkippedKeys(shard, command);
  shard.submit(inTurn, request.body.length + (inTurn.skippedKeys?.join().length ?? 0), {
    done: (result) => claimed(deps, request, { shard, command, result }),
    failed: (error) => request.reject(error),
  });
}

function hasWork(shard: Shard, { tenant: name, queues }: ClaimCommand): boolean {
  const tenant = shard.tenant(name);
  if (!tenant) return false;
  if (queues === null) return tenant.claimable.some((list) => list.length > 0);
  return queues.some((queueName) => {
    const queue = tenant.queues.get(queueName);
    return queue !== undefined && !queue.paused && queue.openTotal > 0;
  });
}

interface Claimed {
  readonly shard: Shard;
  readonly command: ClaimCommand;
  readonly result: CommandResult;
}

function claimed(
  deps: PeerRequestDeps,
  request: PeerRequest,
  { shard, command, result }: Claimed,
): void {
  const index = shard.group.commitIndex;
  const tasks = result.kind === "claimed" ? result.grants : [];
  const suspectQueue = result.kind === "claimed" ? result.suspectQueue : undefined;
  const { workerId } = command;
  const respond = (grants: readonly Grant[]) => {
    // If the connection is gone or congested, the tasks are released at once instead of waiting for
    // their leases to end.
    const noTasks = () => [encodeGrants([], index)];
    if (!request.reply([encodeGrants(grants, index, suspectQueue)], noTasks)) deps.release(grants);
    deps.claimed(request.from, command);
  };
  const grants = tasks.map((claimedTasks) => shard.grant(claimedTasks, workerId));
  if (grants.every(isInMemory)) {
    respond(grants);
    return;
  }
  Promise.all(grants)
    .then((all) => respond(all.filter((grant) => grant !== null)))
    .catch((error: unknown) => shard.fail(error));
}

function isInMemory(grant: Grant | Promise<Grant | null>): grant is Grant {
  return !(grant instanceof Promise);
}

/** Rejects a request of a kind that this version does not know. */
export function rejectUnknownKind(request: PeerRequest): void {
  request.reject(new QueueError("invalid_argument", `unknown kind of request ${request.kind}`));
}
