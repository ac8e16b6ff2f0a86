/**
 * Parses the configuration. Precedence: defaults < YAML file < environment < flags. The code is
 * pure: it takes argv, environment and files, and returns a validated configuration or a list of
 * problems.
 */
import { isIP } from "node:net";
import { type Config, type ConfigKey, configKeyNames, definitionOf } from "./keys.ts";
import { hasAuthentication, isPlainBeyondLoopback, validateConfig } from "./rules.ts";
import {
  type ConfigFiles,
  type Environment,
  quoteInput,
  type RawValue,
  readEnvironment,
  readFlags,
  readYaml,
} from "./sources.ts";
import { isLoopback, ValueError } from "./value-types.ts";

export type { Config } from "./keys.ts";
export type { ConfigFiles } from "./sources.ts";

export interface ConfigSources {
  /** Arguments after the sub-command. */
  readonly argv: readonly string[];
  readonly env: Environment;
  readonly files: ConfigFiles;
}

export interface ParsedConfig {
  readonly config: Config;
  /** The origin of each key's value: `default`, `file x.yaml`, `env PORT` or `flag --http.port`. */
  readonly origins: Readonly<Record<ConfigKey, string>>;
  /** Warnings, such as ignored variables that may have been meant for this node. */
  readonly notices: readonly string[];
}

/** An invalid configuration. Each problem is one line that names the key and the violated rule. */
export class ConfigError extends Error {
  override readonly name = "ConfigError";
  readonly problems: readonly string[];

  constructor(problems: readonly string[]) {
    super(problems.join("\n"));
    this.problems = problems;
  }
}

/** @throws ConfigError with all problems found */
export function parseConfig(sources: ConfigSources): ParsedConfig {
  const problems: string[] = [];
  const flags = readFlags(sources.argv, problems);
  const notices: string[] = [];
  const fromEnv = readEnvironment(sources.env, problems, notices);
  const path = flags.configFile ?? (sources.env["QUORUMQ_CONFIG"] || undefined);
  const fromFile = path === undefined ? [] : readConfigFile(path, sources.files, problems);

  const values: Record<string, unknown> = {};
  const origins: Record<string, string> = {};
  for (const name of configKeyNames) {
    values[name] = definitionOf(name).defaultValue;
    origins[name] = "default";
  }
  // Later layers win. Within a layer, all values of a key must agree.
  for (const layer of [fromFile, fromEnv, flags.values]) {
    applyLayer(layer, values, origins, problems);
  }
  if (problems.length > 0) throw new ConfigError(problems);

  if (origins["storage.numShards"] !== "default") values["storage.initialShards"] = 0;
  if (values["storage.initialShards"] !== 0) {
    const stored = sources.files.shardCount?.(String(values["storage.path"]));
    values["storage.numShards"] = stored ?? values["storage.initialShards"];
  }
  let config = nest(values);
  if (origins["http.host"] === "env HOST" && isUnrelatedHost(config)) {
    notices.push(
      `HOST: ${quoteInput(config.http.host)} is ignored: shells and compilers set it; use QUORUMQ_HTTP_HOST`,
    );
    values["http.host"] = definitionOf("http.host").defaultValue;
    origins["http.host"] = "default";
    config = nest(values);
  }
  const violations = validateConfig(config, sources.files, origins);
  if (violations.length > 0) throw new ConfigError(violations);
  if (isPlainBeyondLoopback(config) && !config.insecure) {
    notices.push(
      "tls.cert: not set, so tokens and payloads cross the network in plain text; set it, or tls: off",
    );
  }
  return { config, origins: origins as Readonly<Record<ConfigKey, string>>, notices };
}

/** Matches the target triple that Conda's compilers put in HOST. */
const compilerTarget = /^(x86_64|i[3-6]86|aarch64|arm\w*|ppc\w*|powerpc\w*|s390x|riscv\w*)-/;

/**
 * Returns whether HOST was evidently not meant as a listen address: it is a compiler target, or it
 * is a host name (set by tcsh and others) and the configuration allows only loopback listeners.
 */
function isUnrelatedHost(config: Config): boolean {
  const { host } = config.http;
  if (isLoopback(host) || isIP(host) !== 0) return false;
  return compilerTarget.test(host) || !(config.insecure || hasAuthentication(config));
}

function applyLayer(
  layer: readonly RawValue[],
  values: Record<string, unknown>,
  origins: Record<string, string>,
  problems: string[],
): void {
  const taken = new Map<ConfigKey, { readonly shown: string; readonly origin: string }>();
  for (const given of layer) {
    const { key, origin } = given;
    const value = parseValue(given, problems);
    if (value === undefined) continue;
    const shown = definitionOf(key).type.format(value);
    const before = taken.get(key);
    if (before === undefined) {
      taken.set(key, { shown, origin });
      values[key] = value;
      origins[key] = origin;
    } else if (before.shown !== shown) {
      problems.push(`${key}: ${before.origin} and ${origin} differ; set one of them`);
    }
  }
}

/** Returns the parsed value, or records a problem and returns undefined. */
function parseValue(given: RawValue, problems: string[]): unknown {
  const row = definitionOf(given.key);
  try {
    if (given.syntax === "yaml") return row.type.fromYaml(given.raw);
    return row.type.fromString(String(given.raw));
  } catch (error) {
    if (!(error instanceof ValueError)) throw error;
    const not = row.isSecret ? "" : `, not ${quoteInput(given.raw)}`;
    problems.push(`${given.key}: must be ${error.message}${not} (${given.origin})`);
    return undefined;
  }
}

function readConfigFile(path: string, files: ConfigFiles, problems: string[]): readonly RawValue[] {
  let source: string;
  let mode: number;
  try {
    source = files.read(path);
    mode = files.mode(path);
  } catch (error) {
    problems.push(`config: ${error instanceof Error ? error.message : String(error)}`);
    return [];
  }
  const given = readYaml(source, path, problems);
  const secret = given.find((item) => definitionOf(item.key).isSecret);
  if (secret !== undefined && isOpenToOthers(mode)) {
    problems.push(`${secret.key}: ${path} is readable by every user; chmod 600 it`);
  }
  return given;
}

/** Returns whether a file mode grants any access to users other than the owner and the group. */
export function isOpenToOthers(mode: number): boolean {
  return (mode & 0o007) !== 0;
}

function nest(values: Readonly<Record<string, unknown>>): Config {
  const config: Record<string, unknown> = {};
  for (const name of configKeyNames) {
    const at = name.indexOf(".");
    if (at < 0) {
      config[name] = values[name];
      continue;
    }
    const group = (config[name.slice(0, at)] ?? {}) as Record<string, unknown>;
    group[name.slice(at + 1)] = values[name];
    config[name.slice(0, at)] = group;
  }
  return config as Config;
}
