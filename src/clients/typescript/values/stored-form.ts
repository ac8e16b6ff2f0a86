/**
 * Finds what to store for a schema's input. Every reader parses the stored value again, so it must be an input
 * that yields the output which the writer got, and holds nothing that the schema strips.
 *
 * Standard Schema offers only `validate`, so the search experiments. It edits the input towards the output, and
 * keeps each edit that does not change what the schema returns. The first edit replaces the whole input, which
 * settles defaults and stripped fields. An edit that fails, as it does at a transformation, is split into the
 * edits of its parts.
 */
import type { StandardSchemaV1 } from "@standard-schema/spec";
import { constants } from "../../../common/base/constants/index.ts";
import { isDate } from "../host.ts";
import { isThenable, parseWith } from "../tasks/validate.ts";
import {
  copyOf,
  type Difference,
  differencesOf,
  formatPath,
  fromParts,
  isInstance,
  isSame,
  keysOf,
  type Parts,
  type Path,
  TooDeep,
  toParts,
} from "./compare.ts";
import { checkValue, invalidValue } from "./encoding.ts";

export interface StoredForm {
  /** What to store. It may have parts that `valueJson` refuses. */
  readonly value: unknown;
  /** The schema's output. */
  readonly parsed: unknown;
  /** The fields that the schema has filled in, which may differ between two calls with the same input. */
  readonly filled: readonly Path[];
}

export const nothingFilled: readonly Path[] = [];

/** The validations of one search. Only a transformation that consumes hundreds of fields needs as many. */
const validationsMax = 1000;
/** Up to this many edits of one kind are tried one by one. */
const singleEditsMax = 16;
/** The number of fields per schema that are remembered as having a default. */
const defaultsMax = 1000;

/**
 * Validates a value, and returns its stored form. The result is a Promise only if the schema's is.
 * @param subject - the start of the path in an error, such as `payload`
 * @throws QuorumQError invalid_argument, with the path in `field`
 */
export function storedFormOf(
  schema: StandardSchemaV1,
  subject: string,
  input: unknown,
  hidesValues = false,
): StoredForm | Promise<StoredForm> {
  const parsed = parseWith(schema, subject, checkedCopy(input, subject), hidesValues);
  if (!isThenable(parsed)) return reconcile(schema, subject, input, parsed);
  // The caller may change its value meanwhile.
  return Promise.resolve(parsed).then(reconcile.bind(null, schema, subject, copyOf(input)));
}

function checkedCopy(input: unknown, subject: string): unknown {
  try {
    return copyOf(input);
  } catch (error) {
    // This names the place.
    if (error instanceof TooDeep) checkValue(input, subject);
    throw error;
  }
}

function reconcile(schema: StandardSchemaV1, subject: string, input: unknown, parsed: unknown) {
  if (isSame(input, parsed)) return { value: input, parsed, filled: nothingFilled };
  const search = (trial: Trial): StoredForm | Promise<StoredForm> => {
    const isStable = trial !== null && isSame(parsed, trial.value);
    const filled = isStable ? knownFilled(schema, input, parsed) : null;
    if (filled !== null) return { value: parsed, parsed, filled };
    return drive(schema, new Search(schema, subject, input, parsed).run(isStable), null);
  };
  // A payload of null means none.
  const mayReplace = parsed !== null && parsed !== undefined && isStorable(parsed);
  const trial = mayReplace ? tryCandidate(schema, parsed) : null;
  return isThenable(trial) ? trial.then(search) : search(trial);
}

/** Returns the fields that the input lacks, or null if one of them may not be a default. */
function knownFilled(schema: StandardSchemaV1, input: unknown, output: unknown): Path[] | null {
  const known = knownDefaults.get(schema);
  const filled: Path[] = [];
  for (const difference of differencesOf(input, output)) {
    if (!isAddition(difference)) continue;
    if (!known?.has(patternOf(difference.path))) return null;
    filled.push(difference.path);
  }
  return filled;
}

function isAddition({ left, right }: Difference): boolean {
  return (left ?? null) === null && right !== undefined;
}

/** The output for a candidate, or null if that is invalid. */
type Trial = { readonly value: unknown } | null;

/** Yields the candidates that must be validated. */
type Steps<Result> = Generator<unknown, Result, Trial>;

/** Stays synchronous for as long as the schema does. */
function drive(
  schema: StandardSchemaV1,
  steps: Steps<StoredForm>,
  last: Trial,
): StoredForm | Promise<StoredForm> {
  for (let step = steps.next(last); ;) {
    if (step.done) return step.value;
    const trial = tryCandidate(schema, step.value);
    if (isThenable(trial)) return trial.then(drive.bind(null, schema, steps));
    step = steps.next(trial);
  }
}

/** A transformation may throw for a candidate that the application has never passed. */
function tryCandidate(schema: StandardSchemaV1, candidate: unknown): Trial | Promise<Trial> {
  const trialOf = (outcome: StandardSchemaV1.Result<unknown>) => (outcome.issues ? null : outcome);
  try {
    const outcome = schema["~standard"].validate(copyOf(candidate));
    return isThenable(outcome)
      ? Promise.resolve(outcome).then(trialOf, () => null)
      : trialOf(outcome);
  } catch {
    return null;
  }
}

interface Change {
  readonly path: Path;
  /** Undefined removes the member. */
  readonly value: unknown;
}

interface Edit extends Change {
  /** What the input has at the path. */
  readonly given: unknown;
  /** Returns the edits to try if this one fails. */
  split(): Edit[];
}

/** By schema, the fields that it fills in and also reads. */
const knownDefaults = new WeakMap<StandardSchemaV1, Set<string>>();

class Search {
  private readonly schema: StandardSchemaV1;
  private readonly subject: string;
  private readonly input: unknown;
  private readonly parsed: unknown;
  /** The input with the edits that were kept. */
  private draft: unknown;
  /** Where the output for the draft still differs, as at a computed default. */
  private unstable: ReadonlySet<string> = new Set();
  private validations = 0;

  constructor(schema: StandardSchemaV1, subject: string, input: unknown, parsed: unknown) {
    this.schema = schema;
    this.subject = subject;
    this.input = input;
    this.parsed = parsed;
    this.draft = input;
  }

  /** @param isOutputStable - whether the schema yields the output for the output */
  *run(isOutputStable: boolean): Steps<StoredForm> {
    const { input, parsed } = this;
    if (isOutputStable) this.draft = parsed;
    else {
      this.unstable = (yield* this.differences([])) ?? new Set([""]);
      for (let edits = editsBelow([], input, parsed); edits.length > 0;) {
        const failed = yield* this.tryGroups(this.worthTrying(groupsOf(edits)));
        edits = failed.flatMap((edit) => edit.split());
      }
    }
    for (const path of this.unstable) {
      const text = "the schema yields another value each time, and cannot read it back";
      throw invalidValue(this.subject + path, `${text}; compute it before the call`);
    }
    const filled = yield* this.removeDerived();
    return { value: this.draft, parsed, filled };
  }

  /** A large dictionary of transformed values would otherwise cost a validation for each. */
  private worthTrying(groups: readonly Edit[][]): readonly Edit[][] {
    if (groups.length <= singleEditsMax) return groups;
    const isNeeded = ({ path, given, value }: Edit) =>
      value === undefined ||
      given === undefined ||
      typeof given === "object" ||
      this.unstable.has(formatPath(path));
    return groups.filter((group) => group.some(isNeeded));
  }

  /** Keeps as many groups of edits as it can, by bisection. Returns the other edits. */
  private *tryGroups(groups: readonly Edit[][]): Steps<Edit[]> {
    const edits = groups.flat();
    const removals = edits.filter(({ value }) => value === undefined);
    if (edits.length === 0 || ((yield* this.ignores(removals)) && (yield* this.keeps(edits))))
      return [];
    if (groups.length > 1) {
      const half = Math.ceil(groups.length / 2);
      const first = yield* this.tryGroups(groups.slice(0, half));
      return first.concat(yield* this.tryGroups(groups.slice(half)));
    }
    // In a list of unions, only some items may need the field.
    if (removals.length < 2 || removals.length > singleEditsMax) return edits;
    return yield* this.tryGroups(edits.map((edit) => [edit]));
  }

  /**
   * Returns whether the schema does not read some fields. Removing them is no proof: the output may hold them
   * in private state, or a default may equal them at this moment.
   */
  private *ignores(fields: readonly Pick<Edit, "path" | "given">[]): Steps<boolean> {
    if (fields.length === 0) return true;
    const spoiled = fields.map(({ path, given }) => ({ path, value: otherThan(given) }));
    return this.isNoWorse(yield* this.differences(spoiled));
  }

  private *keeps(changes: readonly Change[]): Steps<boolean> {
    const differences = yield* this.differences(changes);
    if (differences === null || !this.isNoWorse(differences)) return false;
    this.draft = changed(this.draft, changes, 0);
    this.unstable = differences;
    return true;
  }

  private isNoWorse(differences: ReadonlySet<string> | null): boolean {
    return differences !== null && [...differences].every((path) => this.unstable.has(path));
  }

  /** Returns where the output for the changed draft differs, or null if that is invalid. */
  private *differences(changes: readonly Change[]): Steps<ReadonlySet<string> | null> {
    if (++this.validations > validationsMax) {
      const text = "its schema transforms too many fields to tell which of them it strips";
      throw invalidValue(this.subject, `${text}; transform them in the handler`);
    }
    const trial = yield changed(this.draft, changes, 0);
    return (
      trial && new Set(differencesOf(this.parsed, trial.value).map(({ path }) => formatPath(path)))
    );
  }

  /** Removes the fields that a transformation has added, and returns those that have a default. */
  private *removeDerived(): Steps<Path[]> {
    const known = knownDefaults.get(this.schema) ?? new Set<string>();
    knownDefaults.set(this.schema, known);
    const added = differencesOf(this.input, this.draft)
      .filter(isAddition)
      .map(({ path, right }) => ({ path, given: right, value: undefined }));
    const filled: Path[][] = [];
    for (const [pattern, fields] of groupBy(added, ({ path }) => patternOf(path))) {
      const mayBeDerived = !known.has(pattern) && pattern !== "";
      if (mayBeDerived && (yield* this.ignores(fields)) && (yield* this.keeps(fields))) continue;
      if (known.size < defaultsMax) known.add(pattern);
      filled.push(fields.map(({ path }) => path));
    }
    return filled.flat();
  }
}

function editsAt(path: Path, given: unknown, output: unknown): Edit[] {
  if (isSame(given, output)) return [];
  const split = () => editsBelow(path, given, output);
  const isPossible = output === undefined ? typeof path.at(-1) === "string" : isStorable(output);
  return isPossible ? [{ path, given, value: output, split }] : split();
}

function editsBelow(path: Path, given: unknown, output: unknown): Edit[] {
  const put = (value: unknown, next: Edit[] = []) => [{ path, given, value, split: () => next }];
  // A default of "now" is stable for a millisecond, and so would pass unnoticed.
  if (given === undefined && isDate(output)) return put(output.toJSON(), put(output.getTime()));
  const ours = toParts(given);
  if (ours === null || path.length >= constants.jsonDepth) return [];
  const parts = toParts(output);
  const isAlike = parts !== null && Array.isArray(parts) === Array.isArray(ours);
  const theirs: Parts = isAlike ? parts : Object.create(null);
  const edits = keysOf(ours, theirs).flatMap((key) =>
    editsAt([...path, key], ours[key], theirs[key]),
  );
  if (isInstance(given)) return put(ours).concat(edits);
  // A tuple may strip the items at the end.
  const isShorter = isAlike && Array.isArray(given) && (theirs["length"] as number) < given.length;
  return isShorter ? put(given.slice(0, theirs["length"] as number)).concat(edits) : edits;
}

/** The items of a list are edited together. Defaults come first, because the output is stable only with them. */
function groupsOf(edits: readonly Edit[]): Edit[][] {
  const rankOf = ({ given, value }: Edit) => {
    if ((given ?? null) === null) return 0;
    return value === undefined ? 2 : 1;
  };
  const sorted = [...edits].sort((a, b) => rankOf(a) - rankOf(b));
  return [...groupBy(sorted, (edit) => rankOf(edit) + patternOf(edit.path)).values()];
}

function patternOf(path: Path): string {
  let pattern = "";
  for (const key of path) pattern += typeof key === "number" ? "[]" : `.${key}`;
  return pattern;
}

function groupBy<Item, Key>(items: readonly Item[], keyOf: (item: Item) => Key): Map<Key, Item[]> {
  const groups = new Map<Key, Item[]>();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.get(key)?.push(item)) groups.set(key, [item]);
  }
  return groups;
}

/** Returns a value with changes, and leaves the original as it is. */
function changed(original: unknown, changes: readonly Change[], depth: number): unknown {
  const whole = changes.find(({ path }) => path.length === depth);
  const value = whole ? whole.value : original;
  const inner = changes.filter(({ path }) => path.length > depth);
  const parts = inner.length > 0 ? toParts(value) : null;
  if (parts === null) return value;
  for (const [key, own] of groupBy(inner, ({ path }) => path[depth] as Path[number])) {
    const part = changed(parts[key], own, depth + 1);
    if (part !== undefined || key in parts) parts[key] = part;
  }
  return fromParts(value, parts);
}

/** Returns a value that a schema which reads it cannot mistake for the given one, even with a fallback. */
function otherThan(value: unknown): unknown {
  if (typeof value === "number") return value === 0 ? 1 : value - 1;
  if (!isDate(value)) return Symbol("unread");
  const other = structuredClone(value);
  other.setTime(value.getTime() - 1);
  return other;
}

function isStorable(value: unknown): boolean {
  try {
    checkValue(value, "");
    return true;
  } catch {
    return false;
  }
}
