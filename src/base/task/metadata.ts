/**
 * Task metadata: the task fields (fields.ts) encoded as one byte string, which is logged, stored
 * and sent between nodes. The edges encode and decode it; the layers in between treat it as opaque.
 *
 * The head holds webhook, traceParent and traceState, each as a u16 length and UTF-8 ("" if unset).
 * The rest holds one item per other set field: its CreateTask field number (u8), a varint length
 * and the bytes. Servers that predate the items read only the head, and every server preserves
 * unknown items.
 */
import { ByteReader, ByteWriter } from "../bytes.ts";
import {
  type TaskField,
  type TaskFields,
  type TaskFieldValue,
  taskFieldList,
  taskFieldOf,
  taskFields,
} from "./fields.ts";

/** The fields of the head. Their order must never change. */
const headNames = ["webhook", "traceParent", "traceState"] as const;
const noBytes = Buffer.alloc(0);
const noHead = headNames.map(() => noBytes);
const restFields = taskFieldList.filter(({ name }) => !headNames.some((head) => head === name));
const restByNumber = new Map(restFields.map((field) => [field.create, field]));

/** Metadata with no fields set. */
export const emptyMetadata = Buffer.alloc(2 * headNames.length);

/**
 * Numbers of items that clients cannot set or read as fields.
 * - unique: in a block's rules, the task's unique key (features/unique).
 * - workflow: in a block's rules, the key of its workflow.
 * - results: on a claimed task, the results of its dependencies (dependency-results.ts).
 */
export const internalItems = { unique: 249, workflow: 250, results: 251 } as const;

export interface MetadataParts {
  /** The strings of the head, in UTF-8. */
  readonly head: readonly Buffer[];
  /** The items after the head. */
  readonly rest: Buffer;
}

/** @throws DecodeError */
export function splitMetadata(metadata: Buffer): MetadataParts {
  const input = new ByteReader(metadata);
  const head = headNames.map(() => input.bytes(input.u16()));
  return { head, rest: input.bytes(input.left) };
}

/** @returns null when no field is set */
export function joinMetadata({ head, rest }: MetadataParts): Buffer | null {
  let bytes = rest.length;
  for (const text of head) bytes += text.length;
  if (bytes === 0) return null;
  const out = new ByteWriter(bytes + 2 * head.length);
  for (const text of head) {
    out.u16(text.length);
    out.bytes(text);
  }
  out.bytes(rest);
  return out.finish();
}

/** Encodes the fields. Returns null if none is set. */
export function encodeMetadata(fields: TaskFields): Buffer | null {
  const head = headNames.map((name) => Buffer.from(fields[name] ?? ""));
  const rest = new ByteWriter(64);
  for (const field of restFields) {
    const value = taskFieldOf(fields, field);
    if (value === undefined || isZeroValue(value)) continue;
    rest.u8(field.create);
    rest.sized(encodeValue(value));
  }
  return joinMetadata({ head, rest: rest.finish() });
}

/** Protocol Buffers cannot distinguish these from an absent field. */
function isZeroValue(value: TaskFieldValue): boolean {
  return typeof value === "number" ? value === 0 : value.length === 0;
}

function encodeValue(value: TaskFieldValue): Uint8Array {
  if (typeof value === "string") return Buffer.from(value);
  const out = new ByteWriter(64);
  if (typeof value === "number") out.f64(value);
  else for (const text of value) out.utf8(text);
  return out.finish();
}

/** @throws DecodeError */
export function decodeMetadata(metadata: Buffer): TaskFields {
  const input = new ByteReader(metadata);
  const fields: Record<string, unknown> = {};
  for (const name of headNames) {
    const length = input.u16();
    if (length > 0) fields[name] = input.bytes(length).toString();
  }
  while (input.left > 0) {
    const field = restByNumber.get(input.u8());
    if (field === undefined) input.skip(input.varint());
    else fields[field.name] = decodeValue(field, input);
  }
  return fields;
}

/** @param item - positioned at the value's length */
function decodeValue({ form }: TaskField, item: ByteReader): unknown {
  switch (form) {
    case "text":
      return item.utf8();
    case "texts": {
      const input = new ByteReader(item.sized());
      const strings: string[] = [];
      while (input.left > 0) strings.push(input.utf8());
      return strings;
    }
    case "number":
      return new ByteReader(item.sized()).f64();
  }
}

/**
 * Reads `traceParent`, the second string of the head, without decoding the rest. Returns "" if
 * unset.
 */
export function traceParentIn(metadata: Buffer): string {
  const at = 2 + metadata.readUInt16BE(0);
  const length = metadata.readUInt16BE(at);
  return length === 0 ? "" : metadata.toString("latin1", at + 2, at + 2 + length);
}

/** Returns the bytes of an internal item, or null if it is absent. @throws DecodeError */
export function itemIn(metadata: Buffer, number: number): Buffer | null {
  const input = new ByteReader(metadata);
  for (let i = 0; i < headNames.length; i++) input.skip(input.u16());
  while (input.left > 0) {
    if (input.u8() === number) return input.sized();
    input.skip(input.varint());
  }
  return null;
}

/** Returns the task field `key` without decoding the others; "" = none. */
export function taskKeyIn(metadata: Buffer | null | undefined): string {
  return (metadata && itemIn(metadata, taskFields.key.create)?.toString("latin1")) ?? "";
}

/** Returns a copy of the metadata with an internal item appended. */
export function withItem(metadata: Buffer | null, number: number, bytes: Uint8Array): Buffer {
  const { head, rest } = metadata ? splitMetadata(metadata) : { head: noHead, rest: noBytes };
  const out = new ByteWriter(rest.length + bytes.length + 8);
  out.bytes(rest);
  out.u8(number);
  out.sized(bytes);
  return joinMetadata({ head, rest: out.finish() }) as Buffer;
}

/** Returns whether the metadata contains the tag. @throws DecodeError */
export function hasTag(metadata: Buffer | null, tag: string): boolean {
  // Most listed tasks lack the tag, and a byte search avoids decoding them.
  if (!metadata?.includes(tag)) return false;
  return decodeMetadata(metadata).tags?.includes(tag) === true;
}

const ruleNumbers = new Set(restFields.filter(({ rule }) => rule).map(({ create }) => create));

/**
 * Returns only the fields that the queue acts on (those with a `rule`, and the webhook), or null if
 * there are none.
 */
export function rulesIn(metadata: Buffer): Buffer | null {
  const { head, rest } = splitMetadata(metadata);
  let kept: ByteWriter | null = null;
  const input = new ByteReader(rest);
  while (input.left > 0) {
    const number = input.u8();
    const bytes = input.sized();
    if (!ruleNumbers.has(number)) continue;
    kept ??= new ByteWriter(rest.length);
    kept.u8(number);
    kept.sized(bytes);
  }
  const [webhook = noBytes] = head;
  return joinMetadata({ head: [webhook, noBytes, noBytes], rest: kept?.finish() ?? noBytes });
}

/** Returns whether encoded rules contain nothing but a webhook. */
export function hasOnlyWebhook(rules: Buffer): boolean {
  return splitMetadata(rules).rest.length === 0;
}

/** Returns whether encoded rules are equal, apart from their webhooks. */
export function equalsIgnoringWebhook(a: Buffer | null, b: Buffer | null): boolean {
  const restOf = (rules: Buffer | null) => (rules ? splitMetadata(rules).rest : noBytes);
  return restOf(a).equals(restOf(b));
}

/** Returns only the fields that must match when a create is repeated, or null if there are none. */
export function comparedMetadata(metadata: Buffer): Buffer | null {
  const { head, rest } = splitMetadata(metadata);
  const kept = new ByteWriter(rest.length);
  const input = new ByteReader(rest);
  while (input.left > 0) {
    const number = input.u8();
    const bytes = input.sized();
    if (restByNumber.get(number)?.isCompared !== true) continue;
    kept.u8(number);
    kept.sized(bytes);
  }
  return joinMetadata({
    head: headNames.map((name, i) => (taskFields[name].isCompared && head[i]) || noBytes),
    rest: kept.finish(),
  });
}
