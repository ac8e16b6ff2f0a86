/**
 * The sources of configuration values: a YAML file, the environment and flags. Collects each key's
 * raw values with their origins, and reports input that matches no key.
 */
import { parseArgs } from "node:util";
import { parseDocument } from "yaml";
import { type ConfigKey, configKeyNames, definitionOf, envName } from "./keys.ts";
import { parseJsonSetting, ValueError } from "./value-types.ts";
import { classifyVariable, codeqWarnings, isServiceVariable } from "./variables.ts";

/** An unparsed value for one key. */
export interface RawValue {
  readonly key: ConfigKey;
  readonly raw: unknown;
  /** `text` for a string from the environment or a flag, `yaml` for a typed value. */
  readonly syntax: "text" | "yaml";
  /** For messages: `env PORT`, `flag --http.port` or `file quorumq.yaml`. */
  readonly origin: string;
}

export type Environment = Readonly<Record<string, string | undefined>>;

const prefix = "QUORUMQ_";
/** QUORUMQ_ variables that are not keys: the configuration file's path, and those of the CLI. */
export const nonKeyVariables: ReadonlySet<string> = new Set([
  "QUORUMQ_CONFIG",
  "QUORUMQ_URL",
  "QUORUMQ_TOKEN",
  "QUORUMQ_TOKEN_FILE",
  "QUORUMQ_TOKEN_COMMAND",
  "QUORUMQ_PROFILE",
  "QUORUMQ_PROFILES",
]);
const persistenceKeys: Readonly<Record<string, ConfigKey>> = {
  path: "storage.path",
  numShards: "storage.numShards",
};

/** File access for reading the configuration. Errors have user-readable messages. */
export interface ConfigFiles {
  /** Returns a file's content, up to `constants.configFileBytes`. */
  read(path: string): string;
  /** Returns a file's permission bits. */
  mode(path: string): number;
  exists(path: string): boolean;
  /** Returns the number of shards of a data directory; null if it is new or unreadable. */
  shardCount?(path: string): number | null;
}

export interface Flags {
  readonly values: readonly RawValue[];
  /** Value of --config. */
  readonly configFile: string | undefined;
}

const keysByName = new Map<string, ConfigKey>(configKeyNames.map((key) => [key, key]));

/** Reads `--<key> value`, `--<key>=value` and, for switches, also `--<key>`. */
export function readFlags(argv: readonly string[], problems: string[]): Flags {
  const options: Record<string, { type: "string" | "boolean" }> = { config: { type: "string" } };
  for (const [name, key] of keysByName) {
    options[name] = { type: definitionOf(key).type.isSwitch ? "boolean" : "string" };
  }
  const args: string[] = [];
  for (const arg of argv) {
    const followsSwitch =
      options[/^--(.*)/u.exec(args.at(-1) ?? "")?.[1] ?? ""]?.type === "boolean";
    args.push(followsSwitch && !arg.startsWith("-") ? `${args.pop()}=${arg}` : arg);
  }
  const { tokens } = parseArgs({ args, options, strict: false, tokens: true });
  const values: RawValue[] = [];
  const seen = new Set<string>();
  let isAfterUnknown = false;
  let configFile: string | undefined;
  for (const token of tokens) {
    if (token.kind === "option-terminator") continue;
    if (token.kind === "positional") {
      // An argument after an unknown flag is probably that flag's value.
      if (!isAfterUnknown)
        problems.push(`${quoteInput(token.value)}: not a flag; flags are --<key>`);
      isAfterUnknown = false;
      continue;
    }
    const { name, rawName } = token;
    const key = keysByName.get(name);
    const isKnown = key !== undefined || name === "config";
    const value = token.value ?? (key && definitionOf(key).type.isSwitch ? "true" : null);
    isAfterUnknown = !isKnown;
    if (!isKnown) problems.push(`${quoteInput(rawName)}: unknown configuration key`);
    else if (seen.has(name)) problems.push(`${rawName}: given twice`);
    else if (value === null) problems.push(`${rawName}: needs a value`);
    else if (key === undefined) configFile = value;
    else if (definitionOf(key).isSecret) {
      problems.push(`${rawName}: secrets come from the environment or a file, not from a flag`);
    } else values.push({ key, raw: value, syntax: "text", origin: `flag --${name}` });
    seen.add(name);
  }
  return { values, configFile };
}

/**
 * Reads the environment variables of all keys. Empty values count as unset, because Compose files
 * produce them. If several variables of one key are set, all are returned and must agree, unless
 * the key's own variable overrides its aliases.
 * @param notices - receives a line for each ignored variable that may have been meant for this node
 */
export function readEnvironment(
  env: Environment,
  problems: string[],
  notices: string[],
): readonly RawValue[] {
  const values: RawValue[] = [];
  const known = new Set(["QUORUMQ_CONFIG"]);
  for (const key of configKeyNames) {
    const aliases = definitionOf(key).aliases.filter((name) => name.startsWith(prefix));
    for (const name of [envName(key), ...aliases]) known.add(name);
    values.push(...readNames(key, env, notices));
  }
  values.push(...readPersistence(env["PERSISTENCE_CONFIG"] ?? "", problems));
  values.push(
    ...readIdentity(env, "producer", "IDENTITY"),
    ...readIdentity(env, "worker", "WORKER"),
    ...readTelemetry(env, notices),
  );
  notices.push(...codeqWarnings(env));
  for (const [name, value = ""] of Object.entries(env)) {
    if (!name.startsWith(prefix) || known.has(name) || nonKeyVariables.has(name)) continue;
    const is = classifyVariable(name, value, known);
    if (is.kind === "typo") {
      problems.push(`${quoteInput(name)}: unknown environment variable; did you mean ${is.meant}?`);
    } else if (is.kind === "other") {
      const hint = is.similar === undefined ? "" : `; did you mean ${is.similar}?`;
      notices.push(`${quoteInput(name)}: ignored, it is not a configuration key${hint}`);
    }
  }
  return values;
}

/** Reads a key's own variable and its aliases. */
function readNames(key: ConfigKey, env: Environment, notices: string[]): readonly RawValue[] {
  const row = definitionOf(key);
  const variable = (name: string): string => env[name] ?? "";
  const own = envName(key);
  const values: RawValue[] = [];
  if (isServiceVariable(own, variable(own))) {
    notices.push(`${own}: ignored, it is the address of a Kubernetes service`);
  } else if (variable(own) !== "") {
    values.push({ key, raw: variable(own), syntax: "text", origin: `env ${own}` });
  }
  const set = row.aliases.filter((name) => variable(name) !== "");
  if (row.joinsAliases && set.length > 0) {
    const raw = [...new Set(set.map(variable))].join(",");
    return [...values, { key, raw, syntax: "text", origin: `env ${set.join(", ")}` }];
  }
  if (row.overridesAliases && values.length > 0) return values;
  for (const name of set) {
    values.push({ key, raw: variable(name), syntax: "text", origin: `env ${name}` });
  }
  return values;
}

/** PERSISTENCE_CONFIG: {"path", "numShards"} */
function readPersistence(value: string, problems: string[]): readonly RawValue[] {
  if (value === "") return [];
  const rule = 'must be a JSON object {"path", "numShards"}';
  let parsed: unknown;
  try {
    parsed = parseJsonSetting(value, rule);
  } catch (error) {
    if (!(error instanceof ValueError)) throw error;
    problems.push(`PERSISTENCE_CONFIG: ${error.message}`);
    return [];
  }
  if (!isMap(parsed)) {
    problems.push(`PERSISTENCE_CONFIG: ${rule}`);
    return [];
  }
  const values: RawValue[] = [];
  for (const [field, raw] of Object.entries(parsed)) {
    const key = Object.hasOwn(persistenceKeys, field) ? persistenceKeys[field] : undefined;
    if (key === undefined) problems.push(`PERSISTENCE_CONFIG: unknown field ${quoteInput(field)}`);
    else values.push({ key, raw, syntax: "yaml", origin: "env PERSISTENCE_CONFIG" });
  }
  return values;
}

/** Reads codeQ's variables for a JWT issuer, such as IDENTITY_JWKS_URL and WORKER_ISSUER. */
function readIdentity(
  env: Environment,
  role: "producer" | "worker",
  name: "IDENTITY" | "WORKER",
): readonly RawValue[] {
  const jwksUrl = env[`${name}_JWKS_URL`] ?? "";
  if (jwksUrl === "" || (env[`${role.toUpperCase()}_AUTH_CONFIG`] ?? "") !== "") return [];
  const skew = env["ALLOWED_CLOCK_SKEW_SECONDS"] ?? "";
  const raw = {
    jwksUrl,
    issuer: env[`${name}_ISSUER`],
    audience: env[`${name}_AUDIENCE`],
    ...(skew !== "" && { clockSkew: Number(skew) * 1e9 }),
  };
  const origin = `env ${name}_JWKS_URL`;
  return [
    { key: `auth.${role}Config`, raw, syntax: "yaml", origin },
    { key: `auth.${role}Provider`, raw: "jwks", syntax: "yaml", origin },
  ];
}

/**
 * Reads the keys of a YAML document: groups as nested maps, and ungrouped keys at the top level.
 */
export function readYaml(source: string, name: string, problems: string[]): readonly RawValue[] {
  const errors: string[] = [];
  const parsed = parseYaml(source, errors);
  problems.push(...errors.map((problem) => `${name}: ${problem}`));
  if (parsed === null || parsed === undefined) return [];
  if (!isMap(parsed)) {
    problems.push(`${name}: must be a map of configuration keys`);
    return [];
  }
  const values: RawValue[] = [];
  const origin = `file ${name}`;
  const add = (given: string, raw: unknown): void => {
    const key = keysByName.get(given);
    if (key === undefined) {
      problems.push(`${quoteInput(given)}: unknown configuration key (${origin})`);
      return;
    }
    values.push({ key, raw, syntax: "yaml", origin });
  };
  for (const [group, inner] of Object.entries(parsed)) {
    if (keysByName.has(group)) {
      if (group.includes(".")) problems.push(`${group}: write it as nested maps (${origin})`);
      else add(group, inner);
    } else if (![...keysByName.keys()].some((key) => key.startsWith(`${group}.`))) {
      problems.push(`${quoteInput(group)}: unknown configuration key (${origin})`);
    } else if (!isMap(inner) && group === "tls") {
      add("tls.mode", inner);
    } else if (!isMap(inner)) {
      problems.push(`${group}: must be a map of keys (${origin})`);
    } else {
      for (const [rest, raw] of Object.entries(inner)) add(`${group}.${rest}`, raw);
    }
  }
  return values;
}

/** Parses YAML or JSON. Records a problem and returns undefined if the source is invalid. */
export function parseYaml(source: string, problems: string[]): unknown {
  const document = parseDocument(source, { prettyErrors: false, stringKeys: true });
  const errors = [...document.errors, ...document.warnings];
  if (errors.length === 0) {
    try {
      // Limit alias expansion (billion laughs).
      return document.toJS({ maxAliasCount: 10 }) as unknown;
    } catch (error) {
      problems.push(
        `not usable as YAML: ${error instanceof Error ? error.message : String(error)}`,
      );
      return undefined;
    }
  }
  const first = errors[0];
  const line = source.slice(0, first?.pos[0] ?? 0).split("\n").length;
  problems.push(`not valid YAML at line ${line} (${first?.code ?? "?"})`);
  return undefined;
}

/** Quotes untrusted input so that it prints safely on one line. */
export function quoteInput(value: unknown): string {
  const shown = JSON.stringify(value) ?? String(value);
  const plain = shown.replace(/[^\x20-\x7e]/g, "?");
  return plain.length > 80 ? `${plain.slice(0, 77)}...` : plain;
}

function isMap(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Maps OpenTelemetry's standard variables and codeQ's tracing variables to configuration keys.
 * QUORUMQ_ variables take precedence. A platform may set the standard variables for all its
 * processes, so an unusable value is ignored rather than preventing startup.
 * @param notices - receives a line for each ignored value
 */
function readTelemetry(env: Environment, notices: string[]): readonly RawValue[] {
  const variable = (name: string): string => env[name]?.trim() ?? "";
  const isOn = (name: string): boolean => /^(true|1|yes|y|on)$/iu.test(variable(name));
  if (isOn("OTEL_SDK_DISABLED")) return [];
  const values: RawValue[] = [];
  const add = (key: ConfigKey, raw: string, name: string): void => {
    if (raw === "" || variable(envName(key)) !== "") return;
    try {
      definitionOf(key).type.fromString(raw);
      values.push({ key, raw, syntax: "text", origin: `env ${name}` });
    } catch (error) {
      if (!(error instanceof ValueError)) throw error;
      notices.push(`${name}: ignored, it is not ${error.message}`);
    }
  };
  if (variable("OTEL_EXPORTER_OTLP_ENDPOINT") !== "") {
    const isPlain = isOn("OTEL_EXPORTER_OTLP_INSECURE");
    const url = withScheme(variable("OTEL_EXPORTER_OTLP_ENDPOINT"), isPlain);
    add("otel.endpoint", url, "OTEL_EXPORTER_OTLP_ENDPOINT");
    add("otel.protocol", variable("OTEL_EXPORTER_OTLP_PROTOCOL"), "OTEL_EXPORTER_OTLP_PROTOCOL");
  } else if (isOn("TRACING_ENABLED")) {
    const address = variable("TRACING_OTLP_ENDPOINT") || "localhost:4317";
    const url = withScheme(address, isOn("TRACING_OTLP_INSECURE"));
    add("otel.endpoint", url, "TRACING_OTLP_ENDPOINT");
    add("otel.protocol", "grpc", "TRACING_OTLP_ENDPOINT");
  }
  const name = variable("OTEL_SERVICE_NAME") === "" ? "TRACING_SERVICE_NAME" : "OTEL_SERVICE_NAME";
  add("otel.serviceName", variable(name), name);
  if (variable("OTEL_TRACES_EXPORTER") === "none") {
    add("otel.traces", "false", "OTEL_TRACES_EXPORTER");
  }
  const everyMs = Number(variable("OTEL_METRIC_EXPORT_INTERVAL"));
  if (variable("OTEL_METRICS_EXPORTER") === "none") {
    add("otel.metricsSeconds", "0", "OTEL_METRICS_EXPORTER");
  } else if (everyMs > 0) {
    const seconds = String(Math.ceil(everyMs / 1000));
    add("otel.metricsSeconds", seconds, "OTEL_METRIC_EXPORT_INTERVAL");
  }
  return values;
}

/** Adds a scheme to `host:port`, the endpoint format of codeQ and of many gRPC examples. */
function withScheme(address: string, isPlain: boolean): string {
  return address.includes("://") ? address : `${isPlain ? "http" : "https"}://${address}`;
}
