/**
 * The fields of a request as the flags of a command. Their types, ranges and help texts come from
 * the API's schemas, so a new field becomes a flag without a change here.
 */
import { Option } from "commander";
import { requestFields } from "../common/api/generated/fields.ts";
import type { Operations } from "../common/api/generated/operations.ts";
import type { RequestField } from "../common/api/operation.ts";
import { dataError, usageError } from "./exit-codes.ts";
import {
  appendList,
  parseChoice,
  parseCount,
  parseNumber,
  parseSeconds,
  parseTimeFlag,
} from "./flags.ts";
import { jsonBytes } from "./inputs.ts";
import type { Registry } from "./registry.ts";

/** The flags that are not just their field's name in kebab case, without `Seconds`. */
const spellings: Readonly<Record<string, string>> = {
  backoffSeconds: "--backoff-seconds",
  breakerSeconds: "--breaker-seconds",
  concurrency: "-c, --concurrency",
  count: "-n, --count",
  delaySeconds: "-d, --delay",
  forSeconds: "--duration",
  limit: "-n, --limit",
  priority: "-p, --priority",
  queue: "-q, --queue",
  rate: "-r, --rate",
  seconds: "--duration",
  state: "-s, --state",
  states: "-s, --state",
  tag: "-t, --tag",
  timeZone: "-z, --time-zone",
};

const placeholders = {
  choice: "choice",
  duration: "duration",
  integer: "n",
  json: "json",
  number: "n",
  object: "json",
  string: "text",
  time: "time",
} as const;

/** Returns the flag of a field, preceded by its short form if it has one. */
export function flagOf(name: string): string {
  const words = name.replace(/Seconds$/u, "");
  return spellings[name] ?? `--${words.replace(/[A-Z]/gu, (letter) => `-${letter.toLowerCase()}`)}`;
}

export interface ChangeFlags {
  readonly unset?: readonly string[];
  readonly replace?: boolean;
}

export function unsetOption(): Option {
  const help =
    "Remove these settings, named like their flags or fields; comma-separated or repeated";
  return new Option("--unset <list>", help).argParser(appendList);
}

export interface RequestFlags<Fields> {
  /** Adds the flags to a command, and returns it. */
  addTo(command: Registry["program"]): Registry["program"];
  /**
   * Returns the fields that were given as flags. The server checks the contents of strings.
   * @param flags - parsed options, under Commander's attribute names
   * @throws CliError usage; data for malformed JSON
   */
  read(flags: object): Fields;
  /**
   * Returns the change that the flags make to stored settings: it sets the fields that were given,
   * and removes those of `unsetOption`.
   * @throws CliError as `read`
   */
  readChange(flags: ChangeFlags): (stored: object | null) => Fields;
}

/** @param others - the fields that are arguments, or that the command sets itself */
export function requestFlags<
  Id extends keyof Operations,
  Other extends keyof Operations[Id]["request"] = never,
>(id: Id, ...others: readonly Other[]): RequestFlags<Omit<Operations[Id]["request"], Other>> {
  const fields = Object.entries(requestFields[id]).filter(
    ([name]) => !others.includes(name as Other),
  );
  return {
    addTo(command) {
      for (const [name, field] of fields) {
        command.addOption(optionOf(name, field));
        if (field.kind !== "boolean") continue;
        const flag = flagOf(name);
        command.option(flag.replace("--", "--no-"), `The opposite of ${flag}`);
      }
      return command;
    },
    read(flags) {
      const values: Record<string, unknown> = {};
      for (const [name, field] of fields) {
        const option = optionOf(name, field);
        const given = (flags as Readonly<Record<string, unknown>>)[option.attributeName()];
        const parse = (value: unknown) => parseValue(option.long ?? name, field, value);
        if (given === undefined) continue;
        values[name] = Array.isArray(given) ? given.map(parse) : parse(given);
      }
      return values as never;
    },
    readChange(flags) {
      const given = this.read(flags);
      const unset = (flags.unset ?? []).map((text) => {
        const [name] =
          fields.find(([name, field]) => text === name || text === optionOf(name, field).name()) ??
          [];
        if (name === undefined) throw usageError(`--unset: there is no setting "${text}"`);
        if (name in given) throw usageError(`--unset: ${text} is also being set`);
        return name;
      });
      return (stored) => {
        const kept = Object.entries(stored ?? {}).filter(([name]) => !unset.includes(name));
        return { ...Object.fromEntries(kept), ...given } as never;
      };
    },
  };
}

function optionOf(name: string, field: RequestField): Option {
  const [flag, help] = [flagOf(name), helpOf(field)];
  if (field.kind === "boolean") return new Option(flag, help);
  // A variadic flag would take the argument that follows it for another value.
  const option = field.isList
    ? new Option(`${flag} <list>`, `${help}; comma-separated or repeated`).argParser(appendList)
    : new Option(`${flag} <${placeholders[field.kind]}>`, help);
  return option.makeOptionMandatory(field.isRequired);
}

function helpOf({ kind, description, choices, minimum = 0, maximum }: RequestField): string {
  // The description names other fields in backticks.
  const text = description.replace(/`(\w+)`/gu, "$1");
  if (choices) return `${text} (${choices.join(", ")})`;
  if (kind === "time") return `${text} (RFC 3339)`;
  if (maximum === undefined) return text;
  return `${text} (${minimum}..${maximum}${kind === "duration" ? " s" : ""})`;
}

function parseValue(flag: string, field: RequestField, given: unknown): unknown {
  const { minimum: min = 0, maximum: max = Number.MAX_SAFE_INTEGER, choices = [], isWhole } = field;
  const text = String(given);
  switch (field.kind) {
    case "boolean":
    case "string":
      return given;
    case "integer":
      return parseCount(flag, text, { min, max });
    case "number":
      return parseNumber(flag, text, { min, max });
    case "duration":
      return parseSeconds(flag, text, { min, max, isWhole });
    case "time":
      return parseTimeFlag(flag, text);
    case "choice": {
      const texts = choices.map(String);
      return choices[texts.indexOf(parseChoice(flag, text, texts))];
    }
    case "json":
    case "object": {
      const value: unknown = JSON.parse(jsonBytes(Buffer.from(text), flag, false).toString());
      const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
      if (isObject || field.kind === "json") return value;
      throw dataError(`${flag}: must be a JSON object`);
    }
  }
}
