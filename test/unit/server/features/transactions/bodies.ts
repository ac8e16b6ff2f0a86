/** Lets a test recognize a request by its JSON, in whichever form it was sent. */
import { BinaryReader } from "../../../../../src/common/api/binary/reader.ts";
import type { RawJson } from "../../../../../src/common/api/json/reader.ts";

const nestedRawFields = new Set(["payload", "result", "eventData", "data"]);
export const shape = {
  fields: nestedRawFields,
  rawField: null,
  nestedRawFields,
  keepUnknown: true,
};

export function jsonOfBody(body: string | Uint8Array | undefined): string {
  if (typeof body !== "object") return body ?? "";
  const fields = new BinaryReader(Buffer.from(body), shape).step(body.length);
  return JSON.stringify(fields, (name, value) => {
    if (name === "attributes") return JSON.parse(value);
    if (!nestedRawFields.has(name)) return value;
    const { bytes, from, to } = value as RawJson;
    return JSON.parse(bytes.toString("utf8", from, to));
  });
}
