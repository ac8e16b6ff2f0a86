/**
 * The wire formats of forwarded requests and their responses. Commands use the format of the log.
 */

import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { CreateResult, NewTasks } from "../../../engine/queue/command.ts";
import { EntryReader, EntryWriter } from "../../../engine/queue/command-codec.ts";
import { createdCodec } from "../../../engine/queue/commands/create.ts";
import type { Command, CommandResult, ModuleRegistry } from "../../../engine/queue/registry.ts";

/** The kinds of request. Never change a number: nodes of different versions talk to each other. */
export const rpcKinds = {
  create: 1,
  command: 2,
  claim: 3,
  read: 4,
  admin: 5,
  query: 6,
  /** The node's status (server/router/admin/overview.ts). */
  node: 7,
  /** The node's wall clock, in ms since the epoch (server/cluster/peer-clocks.ts). */
  clock: 8,
  /** The node's health warnings about nodes (server/cluster/leader-health.ts). */
  warnings: 9,
  /** Which of the node's clients holds a lease (server/router/admin/lease-holders.ts). */
  holder: 10,
  /** The demand of the node's claims for limited queues (server/router/claims/demand.ts). */
  demand: 11,
  /** The tenants' usage of the shards that the node leads (server/router/usage-exchange.ts). */
  usage: 12,
  /** The workers that are connected to the node (server/router/admin/connected-workers.ts). */
  workers: 13,
  /** The node is low on memory (server/monitoring/memory-monitor.ts). */
  memory: 14,
  /** Activity in the shards that the node leads (server/router/remote/activity.ts). */
  activity: 15,
  /** What another process of this node has charged to rate limits (server/node/client-rate-limits.ts). */
  rates: 16,
  /** Part of a backup of a shard (server/ops/backup/shard-copies.ts). */
  copy: 17,
  /** The state of the process's replicas (server/cluster/placement/margin-monitor.ts). */
  survey: 18,
  /** The node's replica of a shard that may be lost (server/cluster/recovery/agent.ts). */
  recovery: 21,
} as const;

/** The kinds of request that concern the node or the cluster membership instead of a shard. */
export const nodeRpcKinds: readonly number[] = [
  rpcKinds.admin,
  rpcKinds.node,
  rpcKinds.clock,
  rpcKinds.warnings,
  rpcKinds.survey,
  rpcKinds.holder,
  rpcKinds.workers,
  rpcKinds.memory,
  rpcKinds.rates,
  rpcKinds.copy,
  rpcKinds.recovery,
];

export function encodeCommand(
  registry: ModuleRegistry,
  command: Command,
  bulkBytes: number,
): Buffer {
  const writer = new EntryWriter(registry, 0, bulkBytes + 512);
  writer.add(command);
  return writer.finish();
}

/** @throws DecodeError */
export function decodeCommand(registry: ModuleRegistry, body: Buffer): Command {
  const command = new EntryReader(registry, body).next();
  if (!command) throw new DecodeError("no command");
  return command;
}

/** Encodes the body of a `create` request. */
export function encodeDraft(draft: NewTasks): Buffer[] {
  const out = new ByteWriter(draft.tenant.length + draft.queue.length + 16);
  field.sizedOrNull.write(out, draft.rules ?? null);
  out.latin1(draft.tenant);
  out.latin1(draft.queue);
  out.u8(draft.priority);
  out.u16(draft.count);
  return [out.finish(), draft.records];
}

/** @throws DecodeError */
export function decodeDraft(body: Buffer): NewTasks {
  const input = new ByteReader(body);
  const rules = field.sizedOrNull.read(input);
  const [tenant, queue, priority] = [input.latin1(), input.latin1(), input.u8()];
  const count = input.u16();
  if (count < 1 || count > constants.blockTasks) throw new DecodeError(`${count} tasks in a draft`);
  return { tenant, queue, priority, count, rules, records: input.bytes(input.left) };
}

/** The response to a `create` request. */
export const draftResultCodec = recordOf<{
  blockKey: Buffer;
  firstOffset: number;
  result: CreateResult;
}>({
  blockKey: { write: field.sized.write, read: (input) => Buffer.from(input.sized()) },
  firstOffset: field.u8,
  result: { write: createdCodec.encode, read: createdCodec.decode },
});

export function encodeCommandResult(
  registry: ModuleRegistry,
  command: Command,
  result: CommandResult,
): Buffer {
  const out = new ByteWriter(64);
  registry.resultCodecOf(command).encode(out, result);
  return out.finish();
}

/** @throws DecodeError */
export function decodeCommandResult(
  registry: ModuleRegistry,
  command: Command,
  body: Buffer,
): CommandResult {
  return registry.resultCodecOf(command).decode(new ByteReader(body)) as CommandResult;
}
