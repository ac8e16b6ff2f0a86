/**
 * Task metadata: the task fields (fields.ts) encoded as one byte string, which is logged, stored
 * and sent between nodes. The edges encode and decode it; the layers in between treat it as opaque.
 *
 * The head holds webhook, traceParent and traceState, each as a u16 length and UTF-8 ("" if unset).
 * The rest holds one item per other set field: its CreateTask field number (u8), a varint length
 * and the bytes. Every server preserves unknown items.
 */
import { ByteReader, ByteWriter } from "../bytes.ts";
import {
  setFieldsOf,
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
const restFields = taskFieldList.filter(({ name }) => !headNames.some((head) => head === name));
const restByNumber = new Map(restFields.map((field) => [field.create, field]));

/** Metadata with no fields set. */
export const emptyMetadata = Buffer.alloc(2 * headNames.length);

/**
 * Numbers of items that clients cannot set or read as fields.
 * - heldKey, heldValue: texts, also in the rules; the value of its queue that the task holds.
 * - keepCompleted, keepFailed: numbers, also in the rules; the task's own retention by count.
 * - replacement: in a block's rules, marks unique tasks that replaced others.
 * - unique: in a block's rules, empty; marks tasks whose owner ids are unique keys (features/unique).
 * - uniqueOptions: in the rules of unique tasks, their `UniqueRule` without its key.
 * - workflow: in a block's rules, the key of its workflow.
 * - results: on a claimed task, the results of its dependencies (dependency-results.ts).
 */
export const internalItems = {
  heldKey: 242,
  heldValue: 243,
  keepCompleted: 244,
  keepFailed: 245,
  uniqueOptions: 246,
  replacement: 248,
  unique: 249,
  workflow: 250,
  results: 251,
} as const;

/** Returns the items after the head. @throws DecodeError */
function itemsOf(metadata: Buffer): Buffer {
  const input = new ByteReader(metadata);
  for (let i = 0; i < headNames.length; i++) input.skip(input.u16());
  return input.bytes(input.left);
}

/** Collects metadata that is copied before the function returns. */
const scratch = new ByteWriter(1024);

/** Encodes the fields. Returns null if none is set. */
export function encodeMetadata(fields: TaskFields): Buffer | null {
  scratch.reset();
  putHeadText(fields.webhook);
  putHeadText(fields.traceParent);
  putHeadText(fields.traceState);
  for (const field of setFieldsOf(fields)) {
    const value = taskFieldOf(fields, field) as TaskFieldValue;
    if (!restByNumber.has(field.create) || isZeroValue(value)) continue;
    scratch.u8(field.create);
    if (typeof value === "string") scratch.utf8(value);
    else scratch.sized(encodeValue(value));
  }
  return scratch.length === emptyMetadata.length ? null : scratch.copy();
}

function putHeadText(text: string | undefined): void {
  const at = scratch.length;
  scratch.u16(0);
  if (!text) return;
  scratch.text(text);
  scratch.buffer.writeUInt16BE(scratch.length - at - 2, at);
}

/** Protocol Buffers cannot distinguish these from an absent field. */
function isZeroValue(value: TaskFieldValue): boolean {
  return typeof value === "number" ? value === 0 : value.length === 0;
}

function encodeValue(value: number | readonly string[]): Uint8Array {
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
    case "object":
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
  return findItem(metadata, number)?.sized() ?? null;
}

/** Returns a reader that is positioned at the item's length, or null. */
function findItem(metadata: Buffer, number: number): ByteReader | null {
  const input = new ByteReader(metadata);
  for (let i = 0; i < headNames.length; i++) input.skip(input.u16());
  while (input.left > 0) {
    if (input.u8() === number) return input;
    input.skip(input.varint());
  }
  return null;
}

/** Returns the first item whose number is a key of `wanted`: what that maps it to, and its bytes. */
export function findItemOf<T>(
  metadata: Buffer,
  wanted: ReadonlyMap<number, T>,
): [T, Buffer] | null {
  const input = new ByteReader(metadata);
  for (let i = 0; i < headNames.length; i++) input.skip(input.u16());
  while (input.left > 0) {
    const found = wanted.get(input.u8());
    if (found !== undefined) return [found, input.sized()];
    input.skip(input.varint());
  }
  return null;
}

/** Returns the task field `fairnessKey` without decoding the others; "" = none. */
export function fairnessKeyIn(metadata: Buffer | null | undefined): string {
  return asciiItemIn(metadata, taskFields.fairnessKey.create);
}

function asciiItemIn(metadata: Buffer | null | undefined, number: number): string {
  const input = metadata && findItem(metadata, number);
  return input ? input.string(input.varint()) : "";
}

/** Returns the task field `externalId` without decoding the others; "" = none. */
export function externalIdIn(metadata: Buffer | null | undefined): string {
  return asciiItemIn(metadata, taskFields.externalId.create);
}

/** Returns the text of the task field `attributes` without decoding the others. */
export function attributesIn(metadata: Buffer | null): string | undefined {
  return (metadata && findItem(metadata, taskFields.attributes.create))?.utf8();
}

/** Returns a copy of the metadata with other attributes, or null if nothing remains of it. */
export function withAttributes(metadata: Buffer | null, text: string | undefined): Buffer | null {
  const others = withoutField(metadata, taskFields.attributes);
  if (text === undefined) return others;
  return withItem(others, taskFields.attributes.create, Buffer.from(text));
}

/** Returns the task field `leaseSeconds` without decoding the others. */
export function leaseSecondsIn(metadata: Buffer | null | undefined): number | undefined {
  return numberIn(metadata, taskFields.leaseSeconds.create);
}

/** Returns the value of a numeric field or item. */
export function numberIn(metadata: Buffer | null | undefined, number: number): number | undefined {
  const item = metadata && itemIn(metadata, number);
  return item ? new ByteReader(item).f64() : undefined;
}

/** Returns the metadata without a field, or null if nothing remains of it. */
export function withoutField(
  metadata: Buffer | null,
  { create }: Pick<TaskField, "create">,
): Buffer | null {
  return metadata && selectFields(metadata, { has: (number) => number !== create });
}

/** Returns a copy of the metadata with another value of a numeric field. */
export function withNumber(
  metadata: Buffer | null,
  field: Pick<TaskField, "create">,
  value: number,
): Buffer {
  return withItem(withoutField(metadata, field), field.create, encodeValue(value));
}

/** Returns a copy of the metadata with another value of a text field that is not in its head. */
export function withText(metadata: Buffer, field: Pick<TaskField, "create">, text: string): Buffer {
  return withItem(withoutField(metadata, field), field.create, Buffer.from(text));
}

/** Returns the metadata with a numeric internal item appended, if there is a value. */
export function withNumberItem(
  metadata: Buffer,
  number: number,
  value: number | undefined,
): Buffer {
  return value === undefined ? metadata : withItem(metadata, number, encodeValue(value));
}

/** Returns a copy of the metadata with an internal item appended. */
export function withItem(metadata: Buffer | null, number: number, bytes: Uint8Array): Buffer {
  const before = metadata ?? emptyMetadata;
  const out = new ByteWriter(before.length + bytes.length + 8);
  out.bytes(before);
  out.u8(number);
  out.sized(bytes);
  return out.finish();
}

/** Returns whether the metadata contains the tag. @throws DecodeError */
export function hasTag(metadata: Buffer | null, tag: string): boolean {
  // Most listed tasks lack the tag, and a byte search avoids decoding them.
  if (!metadata?.includes(tag)) return false;
  return decodeMetadata(metadata).tags?.includes(tag) === true;
}

/** Returns the numbers of the fields that satisfy a condition. */
function numbersOf(isKept: (field: TaskField) => unknown): ReadonlySet<number> {
  return new Set(taskFieldList.filter(isKept).map(({ create }) => create));
}

const headNumbers = headNames.map((name) => taskFields[name].create);
const ruleNumbers = new Set([
  ...numbersOf(({ name, rule }) => rule || name === "webhook"),
  internalItems.heldKey,
  internalItems.heldValue,
  internalItems.keepCompleted,
  internalItems.keepFailed,
]);

/** Returns only the fields with these numbers: null if there are none, `metadata` if all. */
function selectFields(metadata: Buffer, numbers: Pick<ReadonlySet<number>, "has">): Buffer | null {
  const input = new ByteReader(metadata);
  scratch.reset();
  for (const number of headNumbers) {
    const from = input.at;
    input.skip(input.u16());
    if (numbers.has(number)) scratch.range(metadata, from, input.at);
    else scratch.u16(0);
  }
  while (input.left > 0) {
    const from = input.at;
    const number = input.u8();
    input.skip(input.varint());
    if (numbers.has(number)) scratch.range(metadata, from, input.at);
  }
  if (scratch.length === emptyMetadata.length) return null;
  return scratch.length === metadata.length ? metadata : scratch.copy();
}

/**
 * Returns only the fields that the tasks of a block share (those with a `rule`, and the webhook), or
 * null if there are none.
 */
export function rulesIn(metadata: Buffer): Buffer | null {
  return selectFields(metadata, ruleNumbers);
}

/** Returns whether encoded rules are equal, apart from their webhooks. */
export function equalsIgnoringWebhook(a: Buffer | null, b: Buffer | null): boolean {
  const restOf = (rules: Buffer | null) => (rules ? itemsOf(rules) : noBytes);
  return restOf(a).equals(restOf(b));
}
