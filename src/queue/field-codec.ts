/** Helpers for the binary formats of commands and results. The hot commands do not use them. */
import { type ByteReader, ByteWriter, DecodeError } from "../base/bytes.ts";

export interface FieldCodec<T> {
  write(out: ByteWriter, value: T): void;
  read(input: ByteReader): T;
}

/** Field codecs, named after the methods of `ByteWriter`. */
export const field = {
  u8: { write: (out, v) => out.u8(v), read: (input) => input.u8() } as FieldCodec<number>,
  u16: { write: (out, v) => out.u16(v), read: (input) => input.u16() } as FieldCodec<number>,
  u48: { write: (out, v) => out.u48(v), read: (input) => input.u48() } as FieldCodec<number>,
  u64: { write: (out, v) => out.u64(v), read: (input) => input.u64() } as FieldCodec<number>,
  varint: {
    write: (out, v) => out.varint(v),
    read: (input) => input.varint(),
  } as FieldCodec<number>,
  latin1: {
    write: (out, v) => out.latin1(v),
    read: (input) => input.latin1(),
  } as FieldCodec<string>,
  utf8: { write: (out, v) => out.utf8(v), read: (input) => input.utf8() } as FieldCodec<string>,
  sized: { write: (out, v) => out.sized(v), read: (input) => input.sized() } as FieldCodec<Buffer>,
  bool: {
    write: (out, v) => out.u8(v ? 1 : 0),
    read: (input) => input.u8() === 1,
  } as FieldCodec<boolean>,
  /** For bytes that stay in memory. A copy from Node's pool would keep 8 KiB alive. */
  sizedKept: {
    write: (out, v) => out.sized(v),
    read(input) {
      const bytes = input.sized();
      const kept = Buffer.alloc(bytes.length);
      kept.set(bytes);
      return kept;
    },
  } as FieldCodec<Buffer>,
  /** All remaining bytes, so it must be the last field. */
  rest: {
    write: (out, v) => out.bytes(v),
    read: (input) => input.bytes(input.left),
  } as FieldCodec<Buffer>,
};

/**
 * Returns the `kind`, `encode` and `decode` of a command or result whose format is a sequence of
 * fields. The order of the properties in `fields` is their order in the log and on the wire.
 */
export function structCodec<T extends { readonly kind: string }>(
  kind: T["kind"],
  fields: { readonly [K in Exclude<keyof T, "kind">]: FieldCodec<T[K]> },
) {
  const entries = Object.entries(fields) as [keyof T, FieldCodec<T[keyof T]>][];
  return {
    kind,
    encode(out: ByteWriter, value: T): void {
      for (const [name, codec] of entries) codec.write(out, value[name]);
    },
    decode(input: ByteReader): T {
      const value = { kind } as T;
      for (const [name, codec] of entries) value[name] = codec.read(input);
      return value;
    },
  };
}

export function writeList<T>(
  out: ByteWriter,
  items: readonly T[],
  write: (out: ByteWriter, item: T) => void,
): void {
  out.varint(items.length);
  for (const item of items) write(out, item);
}

/** @throws DecodeError if the length exceeds the remaining bytes */
export function readList<T>(input: ByteReader, read: (input: ByteReader) => T): T[] {
  const length = input.varint();
  if (length > input.left) throw new DecodeError(`${length} items`);
  const items = new Array<T>(length);
  for (let i = 0; i < length; i++) items[i] = read(input);
  return items;
}

/** Returns the codec of an object whose fields are stored in the order of `fields`. */
export function recordOf<T>(fields: { readonly [K in keyof T]: FieldCodec<T[K]> }): FieldCodec<T> {
  const names = Object.keys(fields) as (keyof T)[];
  const codecs = Object.values(fields) as FieldCodec<unknown>[];
  return {
    write(out, value) {
      for (let i = 0; i < names.length; i++) codecs[i]?.write(out, value[names[i] as keyof T]);
    },
    read(input) {
      const value = {} as Record<keyof T, unknown>;
      for (let i = 0; i < names.length; i++) value[names[i] as keyof T] = codecs[i]?.read(input);
      return value as T;
    },
  };
}

/** Returns the codec of a list: its length as a varint, then the items. */
export function listOf<T>({ write, read }: FieldCodec<T>): FieldCodec<readonly T[]> {
  return { write: (out, v) => writeList(out, v, write), read: (input) => readList(input, read) };
}

/** Returns the codec of an optional value: a presence byte, then the value if there is one. */
export function nullable<T>(codec: FieldCodec<T>): FieldCodec<T | null> {
  return {
    write(out, value) {
      out.u8(value === null ? 0 : 1);
      if (value !== null) codec.write(out, value);
    },
    read: (input) => (input.u8() === 0 ? null : codec.read(input)),
  };
}

/**
 * Returns the codec that stores one of `values` as its index, in one byte.
 * @param fallback - the value of an unknown index; without it, decoding throws DecodeError
 */
export function enumOf<T extends string>(values: readonly T[], fallback?: T): FieldCodec<T> {
  return {
    write: (out, value) => out.u8(values.indexOf(value)),
    read(input) {
      const value = values[input.u8()] ?? fallback;
      if (value === undefined) throw new DecodeError(`not one of ${values.join(", ")}`);
      return value;
    },
  };
}

const scratch = new ByteWriter(512);

/** Encodes a value into a buffer of its own. */
export function encodeRow<T>(codec: FieldCodec<T>, value: T): Buffer {
  scratch.reset();
  codec.write(scratch, value);
  return scratch.copy();
}
