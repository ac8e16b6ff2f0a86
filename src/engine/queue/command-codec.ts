/**
 * The binary format of log entries and commands.
 *
 * Entry: version u8, flags u8, leader time u48 ms, count u16 ≤ 4,096, then for each command: number
 * u8, body length u32, body.
 */
import { assert } from "../../common/base/assert.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../common/base/bytes.ts";
import { field } from "../../common/base/codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import { blockKeyBytes, taskIdBytes } from "../../common/base/task/id.ts";
import { UnsupportedFormatError } from "../../common/base/unsupported-format.ts";
import {
  type CreateCommand,
  type CreateGroup,
  directKinds,
  type SettleCommand,
} from "./command.ts";
import type { CommandType, Kinded } from "./module.ts";
import type { Command, ModuleRegistry } from "./registry.ts";

export const entryVersion = 1;
const headerBytes = 10;

/** The bytes of framing per command. */
export const commandOverheadBytes = 5;

/** Builds one entry by encoding commands directly into it. */
export class EntryWriter {
  private readonly registry: ModuleRegistry;
  private readonly out: ByteWriter;
  private commands = 0;

  constructor(registry: ModuleRegistry, leaderTimeMs: number, capacity: number) {
    this.registry = registry;
    this.out = new ByteWriter(Math.max(capacity, 64));
    this.out.u8(entryVersion);
    this.out.u8(0);
    this.out.u48(leaderTimeMs);
    this.out.u16(0);
  }

  get count(): number {
    return this.commands;
  }

  get bytes(): number {
    return this.out.length;
  }

  /** Appends a command. Its position in the entry is the value of `count` before the call. */
  add(command: Command): void {
    assert(this.commands < constants.entryCommands, "commands in an entry", this.commands);
    const { out } = this;
    const kindAt = out.length;
    out.u8(0);
    const lengthAt = out.length;
    out.u32(0);
    // Encode the body first, because that may replace `out.buffer`.
    const kind = encodeBody(this.registry, out, command);
    out.buffer[kindAt] = kind;
    out.buffer.writeUInt32BE(out.length - lengthAt - 4, lengthAt);
    this.commands++;
  }

  finish(): Buffer {
    this.out.buffer.writeUInt16BE(this.commands, headerBytes - 2);
    return this.out.finish();
  }
}

const claimFlags = {
  usesDefaultLease: 1,
  leavesSuspects: 2,
  hasFreeSlots: 4,
  skipsKeys: 8,
} as const;

/** Writes the command's body, and returns its number in the log. */
function encodeBody(registry: ModuleRegistry, out: ByteWriter, command: Command): number {
  switch (command.kind) {
    case "create":
      encodeCreate(out, command);
      return directKinds.create;
    case "claim":
      out.latin1(command.tenant);
      out.varint(command.queues ? command.queues.length + 1 : 0);
      for (const queue of command.queues ?? []) out.latin1(queue);
      out.u16(command.count);
      out.u32(command.bytesMax);
      out.u32(command.leaseMs);
      out.utf8(command.workerId);
      out.u8(
        (command.usesDefaultLease ? claimFlags.usesDefaultLease : 0) |
          (command.leavesSuspects ? claimFlags.leavesSuspects : 0) |
          (command.freeSlots === undefined ? 0 : claimFlags.hasFreeSlots) |
          (command.skippedKeys ? claimFlags.skipsKeys : 0),
      );
      if (command.freeSlots !== undefined) out.u16(command.freeSlots);
      if (command.skippedKeys) {
        out.varint(command.skippedKeys.length);
        for (const key of command.skippedKeys) out.latin1(key);
      }
      return directKinds.claim;
    case "settle":
      encodeSettle(out, command);
      return directKinds.settle;
    case "expire":
      out.u16(command.limit);
      return directKinds.expire;
    default: {
      const commandType = registry.commandType(command.kind) as CommandType;
      commandType.encode(out, command);
      return commandType.number;
    }
  }
}

/** Returns the leader time of an entry that is known to be well-formed. */
export function entryTimeMs(entry: Buffer): number {
  return entry.readUIntBE(2, 6);
}

/** Iterates over the commands of one entry. */
export class EntryReader {
  readonly timeMs: number;
  readonly count: number;
  private readonly registry: ModuleRegistry;
  private readonly input: ByteReader;
  private taken = 0;

  /** @throws UnsupportedFormatError if a later release wrote the entry */
  constructor(registry: ModuleRegistry, entry: Buffer) {
    this.registry = registry;
    this.input = new ByteReader(entry);
    const version = this.input.u8();
    if (version === 0) throw new DecodeError("no entry");
    if (version > entryVersion) {
      throw new UnsupportedFormatError(`entry of version ${version}, known: ${entryVersion}`);
    }
    const flags = this.input.u8();
    if (flags !== 0) throw new UnsupportedFormatError(`entry with flags ${flags}`);
    this.timeMs = this.input.u48();
    this.count = this.input.u16();
  }

  /** The position of the command that `next` will return. */
  get position(): number {
    return this.taken;
  }

  /** Returns the next command, or null at the end. Its buffers share memory with the entry. */
  next(): Command | null {
    if (this.taken === this.count) {
      if (this.input.left !== 0) throw new DecodeError("trailing bytes after the last command");
      return null;
    }
    this.taken++;
    const kind = this.input.u8();
    const size = this.input.u32();
    const from = this.input.at;
    this.input.skip(size);
    return decodeBody(this.registry, kind, new ByteReader(this.input.buffer, from, from + size));
  }
}

function decodeBody(registry: ModuleRegistry, kind: number, input: ByteReader): Command {
  switch (kind) {
    case directKinds.create:
      return decodeCreate(input);
    case directKinds.claim:
      return decodeClaim(input);
    case directKinds.settle:
      return decodeSettle(input);
    case directKinds.expire:
      return { kind: "expire", limit: input.u16() };
    default: {
      const commandType = registry.commandTypeByNumber(kind);
      if (!commandType) throw new UnsupportedFormatError(`command of kind ${kind}`);
      return commandType.decode(input) as Command;
    }
  }
}

/** The most bytes that a group adds to a create besides its variable parts. */
const groupOverheadBytes = 16;
const groupFlags = { isRepeatable: 1, hasOwnerIds: 2 } as const;

/** Returns the most bytes that a group adds to a create. */
export function bytesOfGroup({ queue, key, rules, records, ownerIds }: CreateGroup): number {
  let bytes =
    groupOverheadBytes + queue.length + key.length + (rules?.length ?? 0) + records.length;
  if (ownerIds) for (const id of ownerIds) bytes += 2 + id.length;
  return bytes;
}

function encodeCreate(out: ByteWriter, { tenant, groups }: CreateCommand): void {
  out.latin1(tenant);
  for (const group of groups) {
    const { queue, priority, isRepeatable, count, key, rules = null, records, ownerIds } = group;
    out.latin1(queue);
    out.u8(priority);
    out.u8((isRepeatable ? groupFlags.isRepeatable : 0) | (ownerIds ? groupFlags.hasOwnerIds : 0));
    out.varint(count);
    out.sized(key);
    field.sizedOrNull.write(out, rules);
    out.sized(records);
    if (ownerIds) for (const id of ownerIds) out.latin1(id);
  }
}

function decodeCreate(input: ByteReader): CreateCommand {
  const tenant = input.latin1();
  const groups: CreateGroup[] = [];
  let total = 0;
  while (input.left > 0) {
    const queue = input.latin1();
    const priority = input.u8();
    const flags = input.u8();
    const isRepeatable = (flags & groupFlags.isRepeatable) !== 0;
    const hasOwnerIds = (flags & groupFlags.hasOwnerIds) !== 0;
    const count = input.varint();
    const key = input.sized();
    const rules = field.sizedOrNull.read(input);
    const records = input.sized();
    const hasKeys = hasOwnerIds
      ? key.length === (isRepeatable ? count * taskIdBytes : 0)
      : key.length === blockKeyBytes || key.length === count * taskIdBytes;
    if (count < 1 || count > constants.blockTasks || !hasKeys)
      throw new DecodeError(`group of ${count} tasks with a key of ${key.length} bytes`);
    const group = { tenant, queue, priority, count, records, rules, key, isRepeatable };
    groups.push(
      hasOwnerIds
        ? { ...group, ownerIds: Array.from({ length: count }, () => input.latin1()) }
        : group,
    );
    total += count;
  }
  return { kind: "create", tenant, count: total, groups };
}

function decodeClaim(input: ByteReader): Command {
  const tenant = input.latin1();
  const named = input.varint();
  const queues: string[] = [];
  for (let i = 1; i < named; i++) queues.push(input.latin1());
  const count = input.u16();
  const bytesMax = input.u32();
  const leaseMs = input.u32();
  const workerId = input.utf8();
  const flags = input.u8();
  return {
    kind: "claim",
    tenant,
    queues: named === 0 ? null : queues,
    count,
    bytesMax,
    leaseMs,
    workerId,
    usesDefaultLease: (flags & claimFlags.usesDefaultLease) !== 0,
    ...((flags & claimFlags.hasFreeSlots) !== 0 && { freeSlots: input.u16() }),
    ...((flags & claimFlags.leavesSuspects) !== 0 && { leavesSuspects: true }),
    ...((flags & claimFlags.skipsKeys) !== 0 && {
      skippedKeys: Array.from({ length: input.varint() }, () => input.latin1()),
    }),
  };
}

/** A settle's count has 13 bits. The three above them say which optional columns follow. */
const settleCountMask = 0x1fff;
const hasCosts = 0x2000;
const hasExceptions = 0x4000;
const hasReports = 0x8000;

function encodeSettle(out: ByteWriter, command: SettleCommand): void {
  const { count, costs, exceptions, reports } = command;
  assert(count <= settleCountMask, "items in a settle", count);
  out.latin1(command.tenant);
  out.utf8(command.workerId);
  const columns =
    (costs ? hasCosts : 0) | (exceptions ? hasExceptions : 0) | (reports ? hasReports : 0);
  out.u16(count | columns);
  if (costs) for (const cost of costs) out.varint(cost);
  if (exceptions) for (const exception of exceptions) out.sized(exception);
  if (reports) for (const report of reports) out.sized(report);
  out.bytes(command.groups);
}

function decodeSettle(input: ByteReader): SettleCommand {
  const tenant = input.latin1();
  const workerId = input.utf8();
  const bits = input.u16();
  const count = bits & settleCountMask;
  if (bits === count) {
    return { kind: "settle", tenant, workerId, count, groups: input.bytes(input.left) };
  }
  return { kind: "settle", tenant, workerId, count, ...decodeSettleColumns(input, bits) };
}

function decodeSettleColumns(input: ByteReader, bits: number) {
  const column = <T>(read: () => T) => Array.from({ length: bits & settleCountMask }, read);
  return {
    ...((bits & hasCosts) !== 0 && { costs: column(() => input.varint()) }),
    ...((bits & hasExceptions) !== 0 && { exceptions: column(() => input.sized()) }),
    ...((bits & hasReports) !== 0 && { reports: column(() => Buffer.from(input.sized())) }),
    groups: input.bytes(input.left),
  };
}

/** Encodes a command as an entry of the settings log: its number, then its body. */
export function encodeChange(type: CommandType, command: Kinded): Buffer {
  const out = new ByteWriter(256);
  out.u8(type.number);
  type.encode(out, command);
  return out.finish();
}
