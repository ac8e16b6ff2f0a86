/**
 * Converts logged commands to operations of the reference model; the inverse of test/unit/engine/queue/ops.ts.
 */

import { asBuffer } from "../../../src/common/base/bytes.ts";
import { addressOfId, blockKeyBytes, taskIdBytes } from "../../../src/common/base/task/id.ts";
import { decodeMetadata } from "../../../src/common/base/task/metadata.ts";
import type { CreateGroup, SettleCommand } from "../../../src/engine/queue/command.ts";
import { settleOps } from "../../../src/engine/queue/command.ts";
import { SettleGroupReader } from "../../../src/engine/queue/commands/settle-groups.ts";
import type { Command } from "../../../src/engine/queue/registry.ts";
import { RecordCursor } from "../../../src/engine/queue/state/task-record.ts";
import type {
  GroupSpec,
  Op,
  SettleItem,
  SettleOp,
  TaskName,
  TaskSpec,
} from "../../unit/engine/queue/ops.ts";

const opNames = new Map(
  Object.entries(settleOps).map(([name, number]) => [number as number, name as SettleOp]),
);

export function toOp(command: Command): Op {
  switch (command.kind) {
    case "create":
      return { kind: "createGroups", tenant: command.tenant, groups: command.groups.map(specOf) };
    case "claim": {
      const { workerId: worker, ...op } = command;
      return { ...op, worker };
    }
    case "settle": {
      const { workerId: worker, count: _count, groups: _groups, ...op } = command;
      return { ...op, worker, items: itemsOf(command) };
    }
    case "cancel": {
      const { kind, tenant, blockKey: key, offset } = command;
      return { kind, tenant, key, offset };
    }
    case "retry":
    case "reschedule":
    case "setPriority":
    case "purge":
      return { ...command, ids: namesOf(command.ids) };
    default:
      return command;
  }
}

function specOf(group: CreateGroup): GroupSpec {
  const { queue, priority, isRepeatable, records } = group;
  const tasks: TaskSpec[] = [];
  const cursor = new RecordCursor(records);
  for (let i = 0; i < group.count; i++) {
    cursor.next();
    const { maxAttempts: max, delayMs, runAtMs, size } = cursor;
    const payload = records.toString("utf8", cursor.payloadFrom, cursor.payloadTo);
    tasks.push({ payload, max, delayMs, runAtMs, size, fairnessKey: cursor.fairnessKey() });
  }
  const key = group.key.toString("latin1");
  const rules = group.rules ? decodeMetadata(group.rules) : {};
  return { queue, priority, key, isRepeatable, tasks, rules };
}

function itemsOf(command: SettleCommand): SettleItem[] {
  const items: SettleItem[] = [];
  const reader = new SettleGroupReader(command.groups);
  const text = (from: number, to: number) => command.groups.toString("utf8", from, to);
  while (reader.nextGroup()) {
    const op = opNames.get(reader.op) as SettleOp;
    for (let i = 0; i < reader.count; i++) {
      reader.nextItem();
      const { key, offset, token } = reader;
      const ms = op === "nack" || op === "postpone" || op === "heartbeat" ? reader.ms : 0;
      const result = reader.resultFrom < 0 ? null : text(reader.resultFrom, reader.resultTo);
      const error = reader.errorFrom < 0 ? "" : text(reader.errorFrom, reader.errorTo);
      items.push({ key, offset, token, op, ms, result, error });
    }
  }
  return items;
}

function namesOf(ids: Buffer): TaskName[] {
  const names: TaskName[] = [];
  for (let at = 0; at < ids.length; at += taskIdBytes) names.push(nameOf(ids, at));
  return names;
}

/** Returns the address that the id at ids[at..at+16) names. */
export function nameOf(ids: Uint8Array, at: number): TaskName {
  const { blockKey: key, offset } = addressOfId(asBuffer(ids), at);
  return { key, offset };
}

/** Returns the address of a group's task. */
export function nameInGroup({ key }: GroupSpec, index: number): TaskName {
  if (key.length === blockKeyBytes) return { key, offset: index };
  return { key: key.slice(index * taskIdBytes, (index + 1) * taskIdBytes), offset: 0 };
}
