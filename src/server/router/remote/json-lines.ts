/** JSON lists that are encoded and parsed line by line, so that long ones do not block the node. */
import { decodeJson, encodeJson } from "../../../common/base/codec.ts";
import { KiB } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";

/** The length from which a line of a JSON list ends. */
const lineChars = 64 * KiB;

/** Like `encodeJson`, but breaks a long list into lines after a comma, with one slice per line. */
export function* encodeJsonInSlices(value: unknown): Slices<Buffer> {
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
 * Like `decodeJson`, with one slice per line. `JSON.stringify` never writes a line break.
 * @throws DecodeError
 */
export function* decodeJsonInSlices<T>(body: Buffer): Slices<T> {
  if (!body.includes(10)) return decodeJson<T>(body);
  const items: unknown[] = [];
  // The first line starts after the opening bracket. Each ends with a comma or the closing one.
  for (let from = 1; from < body.length;) {
    const lineBreak = body.indexOf(10, from);
    const end = lineBreak < 0 ? body.length : lineBreak;
    const list = Buffer.concat([Buffer.from("["), body.subarray(from, end - 1), Buffer.from("]")]);
    for (const item of decodeJson<unknown[]>(list)) items.push(item);
    from = end + 1;
    yield;
  }
  return items as T;
}
