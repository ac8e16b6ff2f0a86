/**
 * The addresses of a group member, used for dialing and for redirecting clients. They are
 * replicated in the context of membership changes and stored with the log.
 */

import { type StoreId, toStoreId } from "../../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import type { NodeAddress } from "../../transport/transport.ts";

export interface GroupMember extends NodeAddress {
  readonly storeId: StoreId;
}

/** Sorted by store id, without duplicates. */
export type GroupMembers = readonly GroupMember[];

const version = 1;
const { utf8 } = field;
const memberCodec = recordOf<GroupMember>({
  storeId: { write: field.varint.write, read: (input) => toStoreId(input.varint()) },
  nodeId: utf8,
  raft: utf8,
  http: utf8,
  grpc: utf8,
});

export function writeMembers(out: ByteWriter, members: GroupMembers): void {
  out.u8(version);
  out.varint(members.length);
  for (const member of members) memberCodec.write(out, member);
}

/** @throws DecodeError */
export function readMembers(input: ByteReader): GroupMembers {
  const storedVersion = input.u8();
  if (storedVersion > version)
    throw new UnsupportedFormatError(`members of version ${storedVersion}`);
  const count = input.varint();
  if (count > constants.memberChanges) throw new DecodeError(`${count} members`);
  return Array.from({ length: count }, () => memberCodec.read(input));
}

export function encodeMembers(members: GroupMembers): Buffer {
  const out = new ByteWriter(64 * (members.length + 1));
  writeMembers(out, members);
  return out.finish();
}

/** @throws DecodeError */
export function decodeMembers(bytes: Buffer): GroupMembers {
  const input = new ByteReader(bytes);
  const members = readMembers(input);
  if (input.left > 0) throw new DecodeError(`${input.left} trailing bytes after the members`);
  return members;
}

/** Returns the list with `more` added, replacing members with the same store id. */
export function mergeMembers(members: GroupMembers, more: GroupMembers): GroupMembers {
  const byId = new Map(members.map((member) => [member.storeId, member]));
  for (const member of more) byId.set(member.storeId, member);
  return [...byId.values()].sort((a, b) => a.storeId - b.storeId);
}
