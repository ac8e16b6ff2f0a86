/**
 * Task metadata (base/task/metadata.ts) in messages between nodes, in a format compatible with
 * older nodes. Its head, three strings, is written inline. The tails follow at the end of the
 * message, where older nodes ignore them.
 */
import { type ByteReader, type ByteWriter, DecodeError } from "../../base/bytes.ts";
import { joinMetadata, splitMetadata } from "../../base/task/metadata.ts";

type Metadata = Buffer | null;

const noBytes = Buffer.alloc(0);
const noHead = [noBytes, noBytes, noBytes];

export function writeMetadataHead(out: ByteWriter, metadata: Metadata): void {
  out.u8(metadata ? 1 : 0);
  if (metadata) for (const text of splitMetadata(metadata).head) out.sized(text);
}

/** @throws DecodeError */
export function readMetadataHead(input: ByteReader): Metadata {
  if (input.u8() === 0) return null;
  return joinMetadata({ head: noHead.map(() => input.sized()), rest: noBytes });
}

/**
 * Writes the tails, which must end the message.
 * @param lists - all metadata of the message; `readMetadataTails` needs lists of the same lengths
 */
export function writeMetadataTails(
  out: ByteWriter,
  lists: readonly (readonly Metadata[] | null)[],
): void {
  for (const [i, list] of lists.entries()) {
    if (list === null) continue;
    for (const [index, metadata] of list.entries()) {
      const rest = metadata ? splitMetadata(metadata).rest : noBytes;
      if (rest.length === 0) continue;
      out.varint(i);
      out.varint(index);
      out.sized(rest);
    }
  }
}

/**
 * Reads the tails and joins them to the heads in `lists`, in place.
 * @param others - receive the tails with the list numbers that follow those of `lists`
 * @throws DecodeError
 */
export function readMetadataTails(
  input: ByteReader,
  lists: readonly (Metadata[] | null)[],
  ...others: readonly ((index: number, tail: Buffer) => void)[]
): void {
  while (input.left > 0) {
    const number = input.varint();
    const index = input.varint();
    const rest = input.sized();
    const other = others[number - lists.length];
    if (other) {
      other(index, rest);
      continue;
    }
    const list = lists[number];
    const metadata = list?.[index];
    if (!list || metadata === undefined) throw new DecodeError(`fields of a task ${index}`);
    list[index] = joinMetadata({ head: metadata ? splitMetadata(metadata).head : noHead, rest });
  }
}
