/**
 * Combinators for the binary formats of commands, results, rows and queries. The hot commands do not
 * use them.
 */
import { ByteReader, ByteWriter, DecodeError } from "./bytes.ts";

export interface Codec<T> {
  write(out: ByteWriter, value: T): void;
  /** @throws DecodeError */
  read(input: ByteReader): T;
}

/** The codecs of single values, most of them named after the methods of `ByteWriter`. */
export const field = {
  u8: { write: (out, v) => out.u8(v), read: (input) => input.u8() } as Codec<number>,
  u16: { write: (out, v) => out.u16(v), read: (input) => input.u16() } as Codec<number>,
  u32: { write: (out, v) => out.u32(v), read: (input) => input.u32() } as Codec<number>,
  u48: { write: (out, v) => out.u48(v), read: (input) => input.u48() } as Codec<number>,
  u64: { write: (out, v) => out.u64(v), read: (input) => input.u64() } as Codec<number>,
  varint: {
    write: (out, v) => out.varint(v),
    read: (input) => input.varint(),
  } as Codec<number>,
  latin1: {
    write: (out, v) => out.latin1(v),
    read: (input) => input.latin1(),
  } as Codec<string>,
  utf8: { write: (out, v) => out.utf8(v), read: (input) => input.utf8() } as Codec<string>,
  sized: { write: (out, v) => out.sized(v), read: (input) => input.sized() } as Codec<Buffer>,
  bool: {
    write: (out, v) => out.u8(v ? 1 : 0),
    read: (input) => input.u8() === 1,
  } as Codec<boolean>,
  /** For bytes that stay in memory. A copy from Node's pool would keep 8 KiB alive. */
  sizedKept: {
    write: (out, v) => out.sized(v),
    read(input) {
      const bytes = input.sized();
      const kept = Buffer.alloc(bytes.length);
      kept.set(bytes);
      return kept;
    },
  } as Codec<Buffer>,
  /** Sized bytes that are never empty, so that length 0 can stand for null. */
  sizedOrNull: {
    write: (out, v) => (v === null ? out.varint(0) : out.sized(v)),
    read(input) {
      const size = input.varint();
      return size === 0 ? null : input.bytes(size);
    },
  } as Codec<Buffer | null>,
  /** A task id of 16 bytes. */
  taskId: { write: (out, v) => out.bytes(v), read: (input) => input.bytes(16) } as Codec<Buffer>,
  /** No bytes at all, for a query without arguments. */
  none: { write: () => undefined, read: () => null } as Codec<null>,
  /** All remaining bytes, so it must be the last field. */
  rest: {
    write: (out, v) => out.bytes(v),
    read: (input) => input.bytes(input.left),
  } as Codec<Buffer>,
};

/**
 * Returns the `kind`, `encode` and `decode` of a command or result whose format is a sequence of
 * fields. The order of the properties in `fields` is their order in the log and on the wire.
 */
export function structCodec<T extends { readonly kind: string }>(
  kind: T["kind"],
  fields: { readonly [K in Exclude<keyof T, "kind">]: Codec<T[K]> },
) {
  const entries = Object.entries(fields) as [keyof T, Codec<T[keyof T]>][];
  return {
    kind,
    encode(out: ByteWriter, value: T): void {
      for (const [name, codec] of entries) codec.write(out, value[name]);
    },
    decode(input: ByteReader): T {
      const value = { kind } as T;
      for (const [name, codec] of entries) {
        const item = codec.read(input);
        if (item !== undefined) value[name] = item;
      }
      return value;
    },
  };
}

/** Returns the codec of an object whose fields are stored in the order of `fields`. */
export function recordOf<T>(fields: { readonly [K in keyof T]-?: Codec<T[K]> }): Codec<T> {
  const names = Object.keys(fields) as (keyof T)[];
  const codecs = Object.values(fields) as Codec<unknown>[];
  return {
    write(out, value) {
      for (let i = 0; i < names.length; i++) codecs[i]?.write(out, value[names[i] as keyof T]);
    },
    read(input) {
      const value = {} as Record<keyof T, unknown>;
      for (let i = 0; i < names.length; i++) {
        const item = codecs[i]?.read(input);
        if (item !== undefined) value[names[i] as keyof T] = item;
      }
      return value as T;
    },
  };
}

/** Returns the codec of a list: its length as a varint, then items of at least one byte. */
export function listOf<T>(item: Codec<T>): Codec<readonly T[]> {
  return {
    write(out, items) {
      out.varint(items.length);
      for (const one of items) item.write(out, one);
    },
    read(input) {
      const length = input.varint();
      if (length > input.left) throw new DecodeError(`${length} items`);
      const items = new Array<T>(length);
      for (let i = 0; i < length; i++) items[i] = item.read(input);
      return items;
    },
  };
}

/** Returns the codec of an optional value: a presence byte, then the value if there is one. */
export function nullable<T>(codec: Codec<T>): Codec<T | null> {
  return {
    write(out, value) {
      out.u8(value === null ? 0 : 1);
      if (value !== null) codec.write(out, value);
    },
    read: (input) => (input.u8() === 0 ? null : codec.read(input)),
  };
}

/** Like `nullable`, for an optional property, which stays absent when it is read. */
export function optional<T>(codec: Codec<T>): Codec<T | undefined> {
  const { write, read } = nullable(codec);
  return {
    write: (out, value) => write(out, value ?? null),
    read: (input) => read(input) ?? undefined,
  };
}

/** Returns the codec that stores one of `values` as its index, in one byte. */
export function enumOf<const T extends string>(values: readonly T[]): Codec<T> {
  return {
    write: (out, value) => out.u8(values.indexOf(value)),
    read(input) {
      const value = values[input.u8()];
      if (value === undefined) throw new DecodeError(`not one of ${values.join(", ")}`);
      return value;
    },
  };
}

/** Returns the codec that stores a number times `scale` as a varint, rounded. */
export function rounded(scale = 1): Codec<number> {
  return {
    write: (out, value) => out.varint(Math.round(value * scale)),
    read: (input) => input.varint() / scale,
  };
}

/** Returns the codec that stores a value as sized JSON. */
export function jsonOf<T>(): Codec<T> {
  return {
    write: (out, value) => out.utf8(JSON.stringify(value)),
    read: (input) => decodeJson(input.sized()),
  };
}

/** Encodes a rare message as JSON, which can gain fields and costs only a few µs more. */
export function encodeJson(value: unknown): Buffer {
  return Buffer.from(JSON.stringify(value));
}

/**
 * Parses JSON from another node. Its shape is trusted.
 * @throws DecodeError
 */
export function decodeJson<T>(body: Buffer): T {
  try {
    return JSON.parse(body.toString("utf8")) as T;
  } catch {
    throw new DecodeError("invalid JSON");
  }
}

/** Encodes a value of any size, for a message that is sent and then dropped. */
export function encodeWith<T>(codec: Codec<T>, value: T): Buffer {
  const out = new ByteWriter(1024);
  codec.write(out, value);
  return out.finish();
}

/** @throws DecodeError */
export function decodeWith<T>(codec: Codec<T>, body: Buffer): T {
  return codec.read(new ByteReader(body));
}

const scratch = new ByteWriter(512);

/** Encodes a small value into a buffer of exactly its size, which may be kept. */
export function encodeRow<T>(codec: Codec<T>, value: T): Buffer {
  scratch.reset();
  codec.write(scratch, value);
  return scratch.copy();
}
