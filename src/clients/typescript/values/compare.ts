/** Copies and compares the inputs and outputs of schemas. As in storage, undefined members count as absent. */
import { constants } from "../../../common/base/constants/index.ts";
import { isUint8Array } from "../host.ts";
import { isPlainArray, isPlainObject, tagOf } from "./encoding.ts";

export type Path = readonly (string | number)[];

/** The members of an object, or the items of a collection. */
export type Parts = Record<string | number, unknown>;

export function formatPath(path: Path): string {
  return path.map((key) => (typeof key === "number" ? `[${key}]` : `.${key}`)).join("");
}

/** Returns a new array or object with the parts of a value; null if it has none. A Map's parts are pairs. */
export function toParts(value: unknown): Parts | null {
  if (typeof value !== "object" || value === null) return null;
  const tag = tagOf(value);
  if (tag === "Array" || tag === "Map" || tag === "Set") return [...(value as unknown[])] as never;
  return tag === "Object" ? Object.assign(Object.create(null), value) : null;
}

/** Reverses `toParts`. An instance of a class becomes a plain object. */
export function fromParts(original: unknown, parts: Parts): unknown {
  const tag = tagOf(original);
  if (tag === "Map") return new Map(parts as never);
  return tag === "Set" ? new Set(parts as never) : parts;
}

/** Returns the keys of both, in order. */
export function keysOf(left: Parts, right: Parts): Path {
  const keys = [...new Set([...Object.keys(left), ...Object.keys(right)])];
  return Array.isArray(left) ? keys.map(Number) : keys;
}

/** Thrown for a value that is circular, or nested too deeply to be stored. */
export class TooDeep extends Error {}

/**
 * Returns a value as a reader would get it, so that a schema can neither change the original nor see what
 * storage drops. The parts that cannot be stored are not copied.
 * @throws TooDeep
 */
export function copyOf(value: unknown, depthLeft: number = constants.jsonDepth): unknown {
  if (typeof value !== "object" || value === null) return value === 0 ? 0 : value;
  if (depthLeft === 0) throw new TooDeep();
  if (isPlainArray(value)) {
    const items = new Array(value.length);
    for (let i = 0; i < value.length; i++) items[i] = copyOf(value[i], depthLeft - 1);
    return items;
  }
  if (!isPlainObject(value)) return copyOfInstance(value, depthLeft);
  let copy: Parts = {};
  for (const key in value) {
    const member = (value as Parts)[key];
    if (member === undefined) continue;
    if (key === "__proto__") copy = { ...copy, [key]: copyOf(member, depthLeft - 1) };
    else copy[key] = copyOf(member, depthLeft - 1);
  }
  return copy;
}

function copyOfInstance(value: object, depthLeft: number): unknown {
  const tag = tagOf(value);
  if (value.constructor?.name !== tag) return value;
  if (tag === "Date") return structuredClone(value);
  if (tag !== "Map" && tag !== "Set") return value;
  return fromParts(value, copyOf(toParts(value), depthLeft) as Parts);
}

/** The pairs of objects that are being compared, which ends the comparison of circular values. */
type Pairs = Map<object, object>;

/** Compares two values deeply. It allocates nothing for plain data. */
export function isSame(left: unknown, right: unknown, depth = 0, pairs?: Pairs): boolean {
  if (left === right) return true;
  // A transformation creates its functions anew each time.
  if (typeof left === "function") return typeof right === "function" && `${left}` === `${right}`;
  if (typeof left !== "object" || typeof right !== "object" || left === null || right === null)
    return Object.is(left, right);
  if (pairs === undefined && depth < constants.jsonDepth) {
    if (isPlainArray(left) && isPlainArray(right)) return haveSameItems(left, right, depth + 1);
    if (isPlainObject(left) && isPlainObject(right)) return haveSameMembers(left, right, depth + 1);
  }
  return areSameObjects(left, right, pairs ?? new Map());
}

function areSameObjects(left: object, right: object, pairs: Pairs): boolean {
  if (pairs.get(left) === right) return true;
  if (classOf(left) !== classOf(right)) return false;
  pairs.set(left, right);
  if (isUint8Array(left) || Array.isArray(left))
    return haveSameItems(left, right as unknown[], 0, pairs);
  if (!haveSameMembers(left, right, 0, pairs)) return false;
  return isPlainObject(left) || haveSameItems(contentsOf(left), contentsOf(right), 0, pairs);
}

function classOf(value: object): string {
  return isPlainObject(value) ? "" : `${tagOf(value)} ${value.constructor?.name}`;
}

/** Returns what an instance shows of its private state. */
function contentsOf(value: { toJSON?: unknown; toString?: unknown }): unknown[] {
  const tag = tagOf(value);
  if (tag === "Map" || tag === "Set") return [...(value as unknown[])];
  return [value.toJSON, value.toString].map(
    (show) => typeof show === "function" && show.call(value),
  );
}

function haveSameItems(
  left: ArrayLike<unknown>,
  right: ArrayLike<unknown>,
  depth: number,
  pairs?: Pairs,
): boolean {
  if (left.length !== right.length) return false;
  for (let i = 0; i < left.length; i++) if (!isSame(left[i], right[i], depth, pairs)) return false;
  return true;
}

function haveSameMembers(left: object, right: object, depth: number, pairs?: Pairs): boolean {
  let surplus = 0;
  for (const key in left) {
    const member = (left as Parts)[key];
    if (member === undefined) continue;
    if (!isSame(member, (right as Parts)[key], depth, pairs)) return false;
    surplus++;
  }
  for (const key in right) if ((right as Parts)[key] !== undefined) surplus--;
  return surplus === 0;
}

export interface Difference {
  readonly path: Path;
  readonly left: unknown;
  readonly right: unknown;
}

/** Returns the innermost places at which two values differ. It does not look into instances of classes. */
export function differencesOf(left: unknown, right: unknown, path: Path = []): Difference[] {
  if (isSame(left, right)) return [];
  if (isRecord(left) && isRecord(right) && path.length < constants.jsonDepth)
    return differencesOfMembers(left, right, path);
  const isAlike = tagOf(left) === tagOf(right) && path.length < constants.jsonDepth;
  const [ours, theirs] = isAlike && !isInstance(right) ? [toParts(left), toParts(right)] : [];
  const inner =
    ours && theirs
      ? keysOf(ours, theirs).flatMap((key) => differencesOf(ours[key], theirs[key], [...path, key]))
      : [];
  return inner.length > 0 ? inner : [{ path, left, right }];
}

function isRecord(value: unknown): value is Parts {
  return typeof value === "object" && value !== null && isPlainObject(value);
}

/** Every payload with a default gets here, so it copies nothing. */
function differencesOfMembers(left: Parts, right: Parts, path: Path): Difference[] {
  const found: Difference[] = [];
  for (const key in left) {
    const other = Object.hasOwn(right, key) ? right[key] : undefined;
    if (isSame(left[key], other)) continue;
    for (const one of differencesOf(left[key], other, [...path, key])) found.push(one);
  }
  for (const key in right) {
    if (!Object.hasOwn(left, key) && right[key] !== undefined)
      found.push({ path: [...path, key], left: undefined, right: right[key] });
  }
  return found;
}

/** Whether a value is an instance of one of the application's classes. */
export function isInstance(value: unknown): boolean {
  return tagOf(value) === "Object" && !isPlainObject(value as object);
}
