/** The wire format of claimed tasks, from the shard's leader to the worker's node. */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { field } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type Grant, payloadBytesOf } from "../../../common/base/task/grant.ts";

/** The flags of a grant. */
const flagMetadata = 1;
const flagSuspect = 2;

/**
 * @param index - a log index at which the claim has been applied
 * @param suspectQueue - see `ClaimResult`; only without grants
 */
export function encodeGrants(
  grants: readonly Grant[],
  index: number,
  suspectQueue?: string,
): Buffer {
  let bytes = 64 + payloadBytesOf(grants);
  for (const grant of grants) bytes += 256 + 30 * grant.count;
  const out = new ByteWriter(bytes);
  out.u64(index);
  out.varint(grants.length);
  if (grants.length === 0) out.latin1(suspectQueue ?? "");
  for (const grant of grants) writeGrant(out, grant);
  return out.finish();
}

function writeGrant(out: ByteWriter, grant: Grant): void {
  const { count } = grant;
  out.latin1(grant.tenant);
  out.latin1(grant.queue);
  out.u8(grant.priority);
  out.utf8(grant.workerId);
  out.u64(grant.leaseToken);
  out.u64(grant.leaseUntilMs);
  out.u64(grant.updatedAtMs);
  out.varint(count);
  out.bytes(grant.ids.subarray(0, 16 * count));
  for (let i = 0; i < count; i++) {
    out.u48(grant.createdAtMs[i] as number);
    out.u16(grant.attempts[i] as number);
    out.u16(grant.maxAttempts[i] as number);
    out.sized(grant.payloads.subarray(grant.payloadFrom[i], grant.payloadTo[i]));
  }
  out.u8((grant.metadata ? flagMetadata : 0) | (grant.isSuspect ? flagSuspect : 0));
  for (const metadata of grant.metadata ?? []) field.sizedOrNull.write(out, metadata);
}

/** @throws DecodeError */
export function decodeGrants(body: Buffer): {
  readonly index: number;
  readonly grants: readonly Grant[];
  readonly suspectQueue?: string;
} {
  const input = new ByteReader(body);
  const index = input.u64();
  const count = input.varint();
  if (count > constants.sliceTasks) throw new DecodeError(`${count} grants`);
  if (count > 0)
    return { index, grants: Array.from({ length: count }, () => readGrant(input, body)) };
  const suspectQueue = input.latin1();
  return { index, grants: [], ...(suspectQueue !== "" && { suspectQueue }) };
}

function readGrant(input: ByteReader, block: Buffer): Grant {
  const head = {
    tenant: input.latin1(),
    queue: input.latin1(),
    priority: input.u8(),
    workerId: input.sized().toString("utf8"),
    leaseToken: input.u64(),
    leaseUntilMs: input.u64(),
    updatedAtMs: input.u64(),
  };
  const count = input.varint();
  if (count * 16 > input.left) throw new DecodeError(`${count} tasks in a grant`);
  const ids = Buffer.from(input.bytes(16 * count));
  const createdAtMs = new Float64Array(count);
  const attempts = new Uint16Array(count);
  const maxAttempts = new Uint16Array(count);
  const payloadFrom = new Uint32Array(count);
  const payloadTo = new Uint32Array(count);
  for (let i = 0; i < count; i++) {
    createdAtMs[i] = input.u48();
    attempts[i] = input.u16();
    maxAttempts[i] = input.u16();
    const { length } = input.sized();
    payloadTo[i] = block.length - input.left;
    payloadFrom[i] = (payloadTo[i] as number) - length;
  }
  const flags = input.u8();
  const metadata =
    flags & flagMetadata
      ? Array.from({ length: count }, () => field.sizedOrNull.read(input))
      : null;
  return {
    ...head,
    ...((flags & flagSuspect) !== 0 && { isSuspect: true }),
    count,
    ids,
    createdAtMs,
    attempts,
    maxAttempts,
    payloads: block,
    payloadFrom,
    payloadTo,
    metadata,
  };
}
