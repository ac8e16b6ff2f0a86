/**
 * The wire format of Raft messages.
 *
 *   u8 version = 1 · u8 kind · varint from, to, term · the kind's fields, varints in order
 *   append entries: varint count, then per entry u8 type · varint term · varint length · data;
 *   their indexes follow from prevIndex
 *
 * Any deviation, including trailing bytes, is a DecodeError. So are impossible logs (a term that
 * decreases, is zero or exceeds the sender's) and more entries than are ever sent. Checks that need
 * the replica's state are in step.ts. Framing and checksums are left to the transport.
 */
import { unreachable } from "../../common/base/assert.ts";
import {
  type LogIndex,
  type StoreId,
  type Term,
  toLogIndex,
  toStoreId,
  toTerm,
} from "../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import { readMembership, writeMembership } from "./conf-change-codec.ts";
import type { Entry, EntryType, NetworkMessage } from "./types.ts";

const version = 1;

/** The index is the code on the wire, so only append. */
const kinds: readonly NetworkMessage["kind"][] = [
  "append",
  "appendResponse",
  "vote",
  "voteResponse",
  "preVote",
  "preVoteResponse",
  "heartbeat",
  "heartbeatResponse",
  "snapshot",
  "timeoutNow",
  "transferLeader",
  "propose",
  "readIndex",
  "readIndexResponse",
];

const entryTypes: readonly EntryType[] = ["normal", "confChange", "confChangeV2"];

/** The smallest encoded entry, bytes. Used to reject counts that cannot fit into the message. */
const entryBytesMin = 3;
const proposalBytesMin = 2;

/** The initial buffer size for a message without its entries. */
const headerBytes = 64;

export function encodeMessage(message: NetworkMessage): Buffer {
  const writer = new ByteWriter(headerBytes + payloadBytes(message));
  writer.u8(version);
  writer.u8(kinds.indexOf(message.kind));
  writer.varint(message.from);
  writer.varint(message.to);
  writer.varint(message.term);
  writeBody(writer, message);
  return writer.finish();
}

function payloadBytes(message: NetworkMessage): number {
  if (message.kind !== "append" && message.kind !== "propose") return 0;
  let bytes = 0;
  for (const entry of message.entries) bytes += entry.data.length + 16;
  return bytes;
}

function writeBody(writer: ByteWriter, message: NetworkMessage): void {
  switch (message.kind) {
    case "append":
      writeAll(writer, message.prevIndex, message.prevTerm, message.commit);
      writer.varint(message.entries.length);
      for (const { type, term, data } of message.entries) {
        writer.u8(entryTypes.indexOf(type));
        writer.varint(term);
        writer.sized(data);
      }
      return;
    case "appendResponse":
      writer.u8(message.reject ? 1 : 0);
      writeAll(writer, message.index, message.hintIndex, message.hintTerm);
      return;
    case "vote":
    case "preVote":
      writer.u8(message.transfer ? 1 : 0);
      writeAll(writer, message.lastIndex, message.lastTerm);
      return;
    case "voteResponse":
    case "preVoteResponse":
      writer.u8(message.reject ? 1 : 0);
      return;
    case "heartbeat":
      writeAll(writer, message.commit, message.readRound);
      return;
    case "heartbeatResponse":
      writer.varint(message.readRound);
      return;
    case "snapshot":
      writeAll(writer, message.snapshot.index, message.snapshot.term);
      writeMembership(writer, message.snapshot.membership);
      return;
    case "timeoutNow":
      return;
    case "transferLeader":
      writer.varint(message.target);
      return;
    case "propose":
      writer.varint(message.entries.length);
      for (const { type, data } of message.entries) {
        writer.u8(entryTypes.indexOf(type));
        writer.sized(data);
      }
      return;
    case "readIndex":
      writer.varint(message.requestId);
      return;
    case "readIndexResponse":
      writeAll(writer, message.index, message.requestId);
      return;
    default:
      unreachable(message);
  }
}

function writeAll(writer: ByteWriter, ...values: readonly number[]): void {
  for (const value of values) writer.varint(value);
}

/**
 * Decodes a message. Payloads are views of `bytes`, which must not be modified afterwards.
 * @throws DecodeError unless the bytes are exactly one message
 */
export function decodeMessage(bytes: Buffer): NetworkMessage {
  const reader = new ByteReader(bytes);
  const wireVersion = reader.u8();
  if (wireVersion !== version) throw new DecodeError(`message of version ${wireVersion}`);
  const kind = kinds[reader.u8()];
  if (kind === undefined) throw new DecodeError("unknown kind of message");
  const from = readId(reader);
  const to = readId(reader);
  const term = readTerm(reader);
  const message = readBody(reader, kind, { from, to, term });
  if (reader.left > 0) throw new DecodeError(`${reader.left} trailing bytes after the message`);
  return message;
}

interface Header {
  readonly from: StoreId;
  readonly to: StoreId;
  readonly term: Term;
}

function readBody(
  reader: ByteReader,
  kind: NetworkMessage["kind"],
  header: Header,
): NetworkMessage {
  switch (kind) {
    case "append":
      return readAppend(reader, header);
    case "appendResponse": {
      const reject = readFlag(reader);
      const index = readIndex(reader);
      const hintIndex = readIndex(reader);
      const hintTerm = readTerm(reader);
      checkTerm(hintTerm, header);
      return { kind, ...header, reject, index, hintIndex, hintTerm };
    }
    case "vote":
    case "preVote": {
      const transfer = readFlag(reader);
      const lastIndex = readIndex(reader);
      const lastTerm = readTerm(reader);
      checkPosition(lastIndex, lastTerm);
      checkTerm(lastTerm, header);
      return { kind, ...header, transfer, lastIndex, lastTerm };
    }
    case "voteResponse":
    case "preVoteResponse":
      return { kind, ...header, reject: readFlag(reader) };
    case "heartbeat":
      return { kind, ...header, commit: readIndex(reader), readRound: reader.varint() };
    case "heartbeatResponse":
      return { kind, ...header, readRound: reader.varint() };
    case "snapshot": {
      const index = readIndex(reader);
      const term = readTerm(reader);
      if (index === 0 || term === 0) throw new DecodeError("an empty snapshot");
      checkTerm(term, header);
      return { kind, ...header, snapshot: { index, term, membership: readMembership(reader) } };
    }
    case "timeoutNow":
      return { kind, ...header };
    case "transferLeader":
      return { kind, ...header, target: readId(reader) };
    case "propose":
      return { kind, ...header, entries: readProposals(reader) };
    case "readIndex":
      return { kind, ...header, requestId: reader.varint() };
    case "readIndexResponse":
      return { kind, ...header, index: readIndex(reader), requestId: reader.varint() };
    default:
      return unreachable(kind);
  }
}

function readAppend(reader: ByteReader, header: Header): NetworkMessage {
  const prevIndex = readIndex(reader);
  const prevTerm = readTerm(reader);
  const commit = readIndex(reader);
  checkPosition(prevIndex, prevTerm);
  const count = readCount(reader, entryBytesMin);
  const entries: Entry[] = [];
  let lastTerm = prevTerm;
  for (let i = 1; i <= count; i++) {
    const type = readEntryType(reader);
    const term = readTerm(reader);
    if (term < lastTerm || term === 0) throw new DecodeError(`term ${term} after ${lastTerm}`);
    lastTerm = term;
    if (!Number.isSafeInteger(prevIndex + i)) throw new DecodeError("index over 2^53");
    entries.push({ index: toLogIndex(prevIndex + i), term, type, data: reader.sized() });
  }
  checkTerm(lastTerm, header);
  return { kind: "append", ...header, prevIndex, prevTerm, commit, entries };
}

function readProposals(reader: ByteReader): { type: EntryType; data: Buffer }[] {
  const count = readCount(reader, proposalBytesMin);
  const entries: { type: EntryType; data: Buffer }[] = [];
  for (let i = 0; i < count; i++) {
    entries.push({ type: readEntryType(reader), data: reader.sized() });
  }
  if (count === 0) throw new DecodeError("an empty proposal");
  return entries;
}

/** Reads and validates an entry count before anything is allocated. */
function readCount(reader: ByteReader, bytesMin: number): number {
  const count = reader.varint();
  if (count > constants.appendEntries) throw new DecodeError(`${count} entries`);
  if (count * bytesMin > reader.left) throw new DecodeError(`${count} entries in ${reader.left}`);
  return count;
}

/** Index 0, and only index 0, has term 0. */
function checkPosition(index: LogIndex, term: Term): void {
  if ((index === 0) !== (term === 0)) throw new DecodeError(`index ${index} of term ${term}`);
}

/** No replica's log holds entries of a term above the replica's own. */
function checkTerm(term: Term, header: Header): void {
  if (term > header.term) throw new DecodeError(`term ${term} above the sender's ${header.term}`);
}

function readEntryType(reader: ByteReader): EntryType {
  const type = entryTypes[reader.u8()];
  if (type === undefined) throw new DecodeError("unknown type of entry");
  return type;
}

function readFlag(reader: ByteReader): boolean {
  const flag = reader.u8();
  if (flag > 1) throw new DecodeError(`flag ${flag}`);
  return flag === 1;
}

function readId(reader: ByteReader): StoreId {
  return toStoreId(reader.varint());
}

function readTerm(reader: ByteReader): Term {
  return toTerm(reader.varint());
}

function readIndex(reader: ByteReader): LogIndex {
  return toLogIndex(reader.varint());
}
