/**
 * Collects the fields of a request that name something (common/base/task/references.ts), and checks their
 * values against a token. A string field that does not declare what it names is a programming error,
 * which is detected when its route is declared.
 */
import { referenceKeyword } from "../../../common/api/schemas/common.ts";
import { assert } from "../../../common/base/assert.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Reference } from "../../../common/base/task/references.ts";
import { systemTenant, webhookQueue } from "../../../common/base/webhooks.ts";
import type { Identity } from "../../auth/authenticator.ts";
import { type Right, rights } from "../../auth/rights.ts";

export interface NamedField {
  /** The property names that lead to the value; `eachItem` stands for the items of a list. */
  readonly path: readonly string[];
  readonly reference: Reference;
  readonly right: Right;
  readonly isRequired: boolean;
  readonly pattern: string | undefined;
}

export const eachItem = "[]";

interface FieldSchema {
  readonly type?: string;
  readonly enum?: unknown;
  readonly const?: unknown;
  readonly pattern?: string;
  readonly anyOf?: readonly FieldSchema[];
  readonly items?: FieldSchema;
  readonly properties?: Readonly<Record<string, FieldSchema>>;
  readonly required?: readonly string[] | boolean;
  readonly [referenceKeyword]?: Reference;
}

const scalarTypes = ["boolean", "integer", "number"];

/**
 * Returns the fields of a schema that name something.
 * @param owner - the route, for the error
 * @throws InvariantError if a field that can hold an arbitrary string has no declaration
 */
export function namedFieldsOf(
  given: object,
  owner: string,
  path: readonly string[] = [],
  isRequired = true,
): NamedField[] {
  const schema: FieldSchema = given;
  const { [referenceKeyword]: reference, type = "", items, properties, anyOf, required } = schema;
  if (reference === "nothing") return [];
  if (reference !== undefined && type === "string") {
    return [{ path, reference, right: rights[reference], isRequired, pattern: schema.pattern }];
  }
  if (items) return namedFieldsOf(items, owner, [...path, eachItem], isRequired);
  if (anyOf) return anyOf.flatMap((one) => namedFieldsOf(one, owner, path, isRequired));
  if (properties) {
    return Object.entries(properties).flatMap(([name, one]) => {
      const isListed = Array.isArray(required) && required.includes(name);
      return namedFieldsOf(one, owner, [...path, name], isRequired && isListed);
    });
  }
  const isClosed = scalarTypes.includes(type) || (schema.enum ?? schema.const) !== undefined;
  assert(isClosed, "every string field declares what it names", owner, path.join("."));
  return [];
}

/**
 * Checks the fields of a validated object.
 * @param prefix - the object's path in error messages, such as `tasks[3]`; "" for the request
 * @throws QueueError permission_denied; invalid_argument for a field that `$webhook` cannot have
 */
export function checkNamedFields(
  identity: Identity,
  fields: readonly NamedField[],
  object: unknown,
  prefix = "",
): void {
  for (const field of fields) {
    if (typeof field.right === "object") checkValues(identity, field, object, 0, prefix);
  }
}

function checkValues(
  identity: Identity,
  field: NamedField,
  value: unknown,
  depth: number,
  at: string,
): void {
  const name = field.path[depth];
  if (name === undefined) {
    const denial = denialOf(identity, field, value as string, at);
    if (denial) throw denial;
  } else if (name === eachItem) {
    for (const [i, item] of (value as readonly unknown[]).entries()) {
      checkValues(identity, field, item, depth + 1, `${at}[${i}]`);
    }
  } else {
    const inner = (value as Readonly<Record<string, unknown>>)[name];
    if (inner === undefined) return;
    checkValues(identity, field, inner, depth + 1, at === "" ? name : `${at}.${name}`);
  }
}

/** Returns why the token may not give a field this value, or null. @param at - the field's path */
export function denialOf(
  identity: Identity,
  { reference, right }: NamedField,
  value: string,
  at: string,
): QueueError | null {
  if (typeof right !== "object") return null;
  // Whatever the field names would belong to the system tenant.
  if (identity.tenant === systemTenant && reference !== "managedQueue") {
    const message = `${at} is not allowed for ${webhookQueue}`;
    return new QueueError("invalid_argument", message, { field: at });
  }
  if (right.allows(identity, value)) return null;
  return new QueueError("permission_denied", right.denial(value), { field: at });
}

/**
 * Checks the replacement of an object whose fields are strings or lists of strings. Adding or
 * removing a value needs the right to name it. A value that stays needs none.
 * @throws QueueError permission_denied, invalid_argument
 */
export function checkChangedFields(
  identity: Identity,
  fields: readonly NamedField[],
  before: object,
  after: object,
): void {
  for (const field of fields) {
    const [name = "", ...rest] = field.path;
    assert(
      rest.every((part) => part === eachItem),
      "a replaced field is not nested",
      name,
    );
    const valuesIn = (object: object): string[] => [Reflect.get(object, name) ?? []].flat();
    const [old, given] = [valuesIn(before), valuesIn(after)];
    for (const value of given) {
      const denial = old.includes(value) ? null : denialOf(identity, field, value, name);
      if (denial) throw denial;
    }
    for (const value of old) {
      const denial = given.includes(value) ? null : denialOf(identity, field, value, name);
      if (!denial) continue;
      const message = `${name} must keep ${value}: ${denial.message}`;
      throw new QueueError(denial.code, message, { field: name });
    }
  }
}
