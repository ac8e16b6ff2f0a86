/** Building blocks for the wire formats of queries. */
import { type ByteReader, ByteWriter, DecodeError } from "../../base/bytes.ts";
import { KiB } from "../../base/constants/index.ts";
import type { Steps } from "../../base/fair-scheduler.ts";

export interface WireCodec<T> {
  write(out: ByteWriter, value: T): void;
  /** @throws DecodeError */
  read(input: ByteReader): T;
}

export function encodeWith<T>(codec: WireCodec<T>, value: T): Buffer {
  const out = new ByteWriter(1024);
  codec.write(out, value);
  return out.finish();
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

/** The length from which a line of a JSON list ends. */
const lineChars = 64 * KiB;

/** Like `encodeJson`, but breaks a long list into lines after a comma, with one step per line. */
export function* encodeJsonInSteps(value: unknown): Steps<Buffer> {
  if (!Array.isArray(value)) return encodeJson(value);
  const lines: Buffer[] = [];
  let line = "[";
  for (let i = 0; i < value.length; i++) {
    if (i > 0) line += ",";
    if (line.length > lineChars) {
      lines.push(Buffer.from(`${line}\n`));
      line = "";
      yield;
    }
    line += JSON.stringify(value[i] ?? null);
  }
  return Buffer.concat([...lines, Buffer.from(`${line}]`)]);
}

/**
 * Like `decodeJson`, with one step per line. `JSON.stringify` never writes a line break.
 * @throws DecodeError
 */
export function* decodeJsonInSteps<T>(body: Buffer): Steps<T> {
  if (!body.includes(10)) return decodeJson<T>(body);
  const items: unknown[] = [];
  // The first line starts after the opening bracket. Each ends with a comma or the closing one.
  for (let from = 1; from < body.length; ) {
    const lineBreak = body.indexOf(10, from);
    const end = lineBreak < 0 ? body.length : lineBreak;
    const list = Buffer.concat([Buffer.from("["), body.subarray(from, end - 1), Buffer.from("]")]);
    for (const item of decodeJson<unknown[]>(list)) items.push(item);
    from = end + 1;
    yield;
  }
  return items as T;
}

function codec<T>(write: WireCodec<T>["write"], read: WireCodec<T>["read"]): WireCodec<T> {
  return { write, read };
}

/** Returns the codec of a ByteWriter method and the ByteReader method of the same name. */
function primitive<Name extends "u8" | "u16" | "varint" | "latin1" | "utf8" | "sized">(name: Name) {
  type Value = ReturnType<ByteReader[Name]>;
  return codec<Value>(
    (out, value) => out[name](value as never),
    (input) => input[name]() as Value,
  );
}

export const wire = {
  u8: primitive("u8"),
  u16: primitive("u16"),
  varint: primitive("varint"),
  latin1: primitive("latin1"),
  utf8: primitive("utf8"),
  sized: primitive("sized"),
  boolean: codec<boolean>(
    (out, value) => out.u8(value ? 1 : 0),
    (input) => input.u8() === 1,
  ),
  /** A task id of 16 bytes. */
  taskId: codec<Buffer>(
    (out, id) => out.bytes(id),
    (input) => input.bytes(16),
  ),
  /** No bytes at all, for a query without arguments. */
  none: codec<null>(
    () => undefined,
    () => null,
  ),

  /** JSON that extends to the end of the message. */
  json: <T>() =>
    codec<T>(
      (out, value) => out.bytes(encodeJson(value)),
      (input) => decodeJson(input.bytes(input.left)),
    ),

  /** A varint of the value times `scale`, rounded. */
  rounded: (scale = 1) =>
    codec<number>(
      (out, value) => out.varint(Math.round(value * scale)),
      (input) => input.varint() / scale,
    ),

  /** One byte: the index of the value in `values`. */
  oneOf: <const T>(values: readonly T[]) =>
    codec<T>(
      (out, value) => out.u8(values.indexOf(value)),
      (input) => {
        const value = values[input.u8()];
        if (value === undefined) throw new DecodeError(`not one of ${values.join(", ")}`);
        return value;
      },
    ),

  /** A presence byte, then the value. */
  nullable: <T>(inner: WireCodec<T>) =>
    codec<T | null>(
      (out, value) => {
        out.u8(value === null ? 0 : 1);
        if (value !== null) inner.write(out, value);
      },
      (input) => (input.u8() === 1 ? inner.read(input) : null),
    ),

  /** A varint count, then the items, each of at least one byte. */
  list: <T>(item: WireCodec<T>) =>
    codec<readonly T[]>(
      (out, items) => {
        out.varint(items.length);
        for (const one of items) item.write(out, one);
      },
      (input) => {
        const length = input.varint();
        if (length > input.left) throw new DecodeError(`${length} items`);
        return Array.from({ length }, () => item.read(input));
      },
    ),

  /** The fields, in the order in which they are listed. Their names are not sent. */
  struct<T>(fields: { readonly [Key in keyof T]: WireCodec<T[Key]> }): WireCodec<T> {
    const keys = Object.keys(fields) as (keyof T)[];
    return codec(
      (out, value) => {
        for (const key of keys) fields[key].write(out, value[key]);
      },
      (input) => {
        const value = {} as T;
        for (const key of keys) value[key] = fields[key].read(input);
        return value;
      },
    );
  },
};
