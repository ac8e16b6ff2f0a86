/** Generates a schema together with an input, and builds that schema with each library. */
import { randomUUID } from "node:crypto";
import type { StandardSchemaV1 } from "@standard-schema/spec";
import { type Type, type } from "arktype";
import * as fc from "fast-check";
import * as v from "valibot";
import { z } from "zod";

/** Every field that a schema strips has this value. */
export const stripped = "STRIPPED";

class Money {
  readonly #cents: number;
  constructor(cents: number) {
    this.#cents = cents;
  }
  toString(): string {
    return `${this.#cents} cents`;
  }
}

const number = fc.integer({ min: -1000, max: 1000 });
const date = fc.date({ noInvalidDate: true });
const cents = (n: number) => n * 100;
const money = (n: number) => ({ money: String(new Money(n)), exact: new Money(n) });
const trim = (text: string) => text.trim();
const toDate = (text: string) => new Date(text);
const orId = (text: string | null) => text ?? randomUUID();
const nothing = fc.constant(undefined);

type Leaf = readonly [fc.Arbitrary<unknown>, z.ZodType, v.GenericSchema, unknown];

/** An input, and its schema in zod, valibot and ArkType. */
const leaves = {
  text: [fc.string(), z.string(), v.string(), "string"],
  number: [number, z.number(), v.number(), "number"],
  bigint: [fc.bigInt(), z.bigint(), v.bigint(), "bigint"],
  date: [date, z.date(), v.date(), "Date"],
  json: [
    fc.jsonValue({ maxDepth: 2 }).map((one) => JSON.parse(JSON.stringify(one))),
    z.unknown(),
    v.unknown(),
    "unknown",
  ],
  tagged: [fc.constant({ $type: "date", value: null }), z.unknown(), v.unknown(), "unknown"],
  set: [fc.array(number).map((all) => new Set(all)), z.set(z.number()), v.set(v.number()), "Set"],
  cents: [
    number,
    z.number().transform(cents),
    v.pipe(v.number(), v.transform(cents)),
    type("number").pipe(cents),
  ],
  money: [
    number,
    z.number().transform(money),
    v.pipe(v.number(), v.transform(money)),
    type("number").pipe(money),
  ],
  trimmed: [
    fc.string(),
    z.string().trim(),
    v.pipe(v.string(), v.trim()),
    type("string").pipe(trim),
  ],
  parsedDate: [
    date.map((one) => one.toJSON()),
    z.string().transform(toDate),
    v.pipe(v.string(), v.transform(toDate)),
    type("string").pipe(toDate),
  ],
  orId: [
    fc.option(fc.string(), { freq: 2 }),
    z.string().nullable().transform(orId),
    v.pipe(v.nullable(v.string()), v.transform(orId)),
    type("string | null").pipe(orId),
  ],
} satisfies Record<string, Leaf>;

/** These can only be members of an object. */
const members = {
  optional: [fc.oneof(nothing, number), z.number().optional(), v.optional(v.number()), "number?"],
  constant: [
    fc.oneof(nothing, number),
    z.number().default(7),
    v.optional(v.number(), 7),
    "number = 7",
  ],
  computed: [
    nothing,
    z.string().default(() => randomUUID()),
    v.optional(v.string(), () => randomUUID()),
    ["string", "=", () => randomUUID()],
  ],
} satisfies Record<string, Leaf>;

const fields: Readonly<Record<string, Leaf>> = { ...leaves, ...members };

/** The transformations of a whole object. */
const reshapes = {
  none: null,
  derive: (object: object) => ({ ...object, derived: stripped }),
  rename: (object: object) => ({ renamed: Object.values(object) }),
};

type Shape =
  | { readonly kind: "leaf"; readonly name: string }
  | { readonly kind: "array"; readonly item: Shape }
  | {
      readonly kind: "object";
      readonly members: Readonly<Record<string, Shape>>;
      readonly reshape: keyof typeof reshapes;
    };

const leafOf = (names: object) =>
  fc.constantFrom(...Object.keys(names)).map((name): Shape => ({ kind: "leaf", name }));

function objectShape(depth: number): fc.Arbitrary<Shape> {
  const member = fc.oneof(leafOf(members), anyShape(depth - 1), anyShape(depth - 1));
  return fc.record({
    kind: fc.constant("object"),
    members: fc.dictionary(fc.constantFrom("a", "b", "c", "value"), member, {
      noNullPrototype: true,
    }),
    reshape: fc.constantFrom("none", "none", "none", "derive", "rename"),
  });
}

function anyShape(depth: number): fc.Arbitrary<Shape> {
  if (depth === 0) return leafOf(leaves);
  const array = anyShape(depth - 1).map((item): Shape => ({ kind: "array", item }));
  return fc.oneof(leafOf(leaves), array, objectShape(depth));
}

export const shapes = objectShape(3);

export function inputOf(shape: Shape): fc.Arbitrary<unknown> {
  if (shape.kind === "leaf") return (fields[shape.name] as Leaf)[0];
  if (shape.kind === "array") return fc.array(inputOf(shape.item), { maxLength: 3 });
  const extra = fc.constantFrom(undefined, stripped, { deep: [stripped] }, new Money(1));
  return fc.record({ ...mapMembers(shape, inputOf), extra });
}

/** Whether a computed value is reshaped, so that no input of the schema may yield it again. */
export function mayBeRefused(shape: Shape, isReshaped = false): boolean {
  if (shape.kind === "leaf") return isReshaped && ["computed", "orId"].includes(shape.name);
  if (shape.kind === "array") return mayBeRefused(shape.item, isReshaped);
  const isInner = isReshaped || shape.reshape === "rename";
  return Object.values(shape.members).some((member) => mayBeRefused(member, isInner));
}

function mapMembers<To>(shape: Shape & { kind: "object" }, convert: (member: Shape) => To) {
  return Object.fromEntries(Object.entries(shape.members).map(([key, one]) => [key, convert(one)]));
}

function zodOf(shape: Shape): z.ZodType {
  if (shape.kind === "leaf") return (fields[shape.name] as Leaf)[1];
  if (shape.kind === "array") return z.array(zodOf(shape.item));
  const [object, reshape] = [z.object(mapMembers(shape, zodOf)), reshapes[shape.reshape]];
  return reshape ? object.transform<object>(reshape) : object;
}

function valibotOf(shape: Shape): v.GenericSchema {
  if (shape.kind === "leaf") return (fields[shape.name] as Leaf)[2];
  if (shape.kind === "array") return v.array(valibotOf(shape.item));
  const [object, reshape] = [v.object(mapMembers(shape, valibotOf)), reshapes[shape.reshape]];
  return reshape
    ? v.pipe(
        object,
        v.transform((value): object => reshape(value)),
      )
    : object;
}

function arkOf(shape: Shape): unknown {
  if (shape.kind === "leaf") return (fields[shape.name] as Leaf)[3];
  if (shape.kind === "array") return [arkOf(shape.item), "[]"];
  const [object, reshape] = [
    { ...mapMembers(shape, arkOf), "+": "delete" },
    reshapes[shape.reshape],
  ];
  return reshape ? [object, "=>", reshape] : object;
}

export const libraries: Readonly<Record<string, (shape: Shape) => StandardSchemaV1>> = {
  zod: zodOf,
  valibot: valibotOf,
  ArkType: (shape) => type.raw(arkOf(shape)) as Type,
};
