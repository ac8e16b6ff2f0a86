/** Parsers for the values of flags and arguments. Each returns undefined for an absent flag. */
import { parseDuration } from "../common/base/task/duration.ts";
import { dataError, usageError } from "./exit-codes.ts";

export interface FlagRange {
  readonly min: number;
  readonly max: number;
}

/** The result of parsing a flag that may be absent. */
type Parsed<Text, Value> = Text extends string ? Value : undefined;

function ifGiven<Text extends string | undefined, Value>(
  text: Text,
  parse: (text: string) => Value,
): Parsed<Text, Value> {
  return (text === undefined ? undefined : parse(text)) as Parsed<Text, Value>;
}

/**
 * Parses a number of seconds or a duration such as `5m`, and returns the seconds.
 * @throws CliError usage
 */
export function parseSeconds<Text extends string | undefined>(
  flag: string,
  text: Text,
  { min, max, isWhole = false }: FlagRange & { readonly isWhole?: boolean },
): Parsed<Text, number> {
  return ifGiven(text, (given) => {
    const value = parseDuration(given) ?? (/^\d+(\.\d+)?$/u.test(given) ? Number(given) : -1);
    if (value >= min && value <= max && (!isWhole || Number.isInteger(value))) return value;
    const number = isWhole ? "a whole number" : "a number";
    throw usageError(
      `${flag}: must be ${number} of seconds in ${min}..${max}, or a duration such as 5m`,
    );
  });
}

/** Parses an integer. @throws CliError usage */
export function parseCount<Text extends string | undefined>(
  flag: string,
  text: Text,
  { min, max }: FlagRange,
): Parsed<Text, number> {
  return ifGiven(text, (given) => {
    const value = /^\d{1,15}$/u.test(given) ? Number(given) : Number.NaN;
    if (value >= min && value <= max) return value;
    throw usageError(`${flag}: must be an integer in ${min}..${max}`);
  });
}

/** Parses a decimal number. @throws CliError usage */
export function parseNumber(flag: string, text: string, { min, max }: FlagRange): number {
  const value = /^-?\d+(\.\d+)?$/u.test(text) ? Number(text) : Number.NaN;
  if (value >= min && value <= max) return value;
  throw usageError(`${flag}: must be a number in ${min}..${max}`);
}

/** `$webhook` is the queue of webhook deliveries; the server checks access to it. */
const queuePattern = /^([A-Za-z0-9._:-]{1,128}|\$webhook)$/u;

/** @throws CliError data */
export function parseQueue<Text extends string | undefined>(text: Text): Parsed<Text, string> {
  return ifGiven(text, (given) => {
    if (queuePattern.test(given)) return given;
    throw dataError(`queue ${JSON.stringify(given.slice(0, 40))}: must be [A-Za-z0-9._:-]{1,128}`);
  });
}

/** Returns the first argument as the name of a limit or schedule. @throws CliError usage */
export function parseName(kind: string, [name = ""]: readonly string[]): string {
  if (/^[A-Za-z0-9._:-]{1,128}$/u.test(name)) return name;
  throw usageError(`"${name}" is not a valid ${kind} name`);
}

/** Parses an RFC 3339 time to ms since 1970. @throws CliError usage */
export function parseTimeFlag<Text extends string | undefined>(
  flag: string,
  text: Text,
): Parsed<Text, number> {
  return ifGiven(text, (given) => {
    const time = Date.parse(given);
    if (!(time >= 0)) throw usageError(`${flag}: must be an RFC 3339 time`);
    return time;
  });
}

/** Collects the values of a list flag, which may be repeated or separated by commas. */
export function appendList(text: string, before: readonly string[] = []): readonly string[] {
  return [...before, ...text.split(",")];
}

/** Parses one of a fixed set of values. @throws CliError usage */
export function parseChoice<Text extends string | undefined, const Choice extends string>(
  flag: string,
  text: Text,
  choices: readonly Choice[],
): Parsed<Text, Choice> {
  return ifGiven(text, (given) => {
    const choice = choices.find((value) => value === given);
    if (choice === undefined) throw usageError(`${flag}: must be one of ${choices.join(", ")}`);
    return choice;
  });
}
