/**
 * Loads the configured credentials: the tokens file, the issuers file and codeQ's two variables.
 * server/auth/ validates the entries.
 */

import { QueueError } from "../../common/base/errors.ts";
import type { Credentials } from "../auth/authenticator.ts";
import {
  type Issuer,
  type IssuerRules,
  parseCodeqIssuer,
  parseIssuersFile,
} from "../auth/issuers.ts";
import {
  parseCodeqToken,
  parseTokensFile,
  type TokenEntry,
  type TokenRules,
  toFields,
} from "../auth/token-entries.ts";
import { type Config, ConfigError, type ConfigFiles, isOpenToOthers } from "./config.ts";
import { isLoopbackOnly } from "./rules.ts";
import { parseYaml } from "./sources.ts";

/** Minimum token length, to resist guessing. It does not apply if all listeners are on loopback. */
const tokenBytesMin = 32;
/** Maximum number of providers in codeQ's `multi`. */
const providersMax = 4;

interface Collected {
  readonly tokens: TokenEntry[];
  readonly issuers: Issuer[];
  readonly rules: TokenRules & IssuerRules;
}

/**
 * Returns all configured tokens and issuers. Called at startup and on SIGHUP.
 * @throws ConfigError if a file is missing, world-accessible, empty or not a list, or if an entry
 *   is malformed or its token is too short for a non-loopback listener
 */
export function loadCredentials(config: Config, files: ConfigFiles): Credentials {
  const { tokensFile, issuersFile, operatorToken, producerConfig, workerConfig } = config.auth;
  const problems: string[] = [];
  const rules = {
    tokenBytesMin: isLoopbackOnly(config) ? 1 : tokenBytesMin,
    allowsPlain: config.insecure || config.tls.mode === "off",
  };
  const collected: Collected = { tokens: [], issuers: [], rules };
  const { producerProvider, workerProvider } = config.auth;
  const own = [
    ["producer", producerProvider, producerConfig],
    ["worker", workerProvider, workerConfig],
  ] as const;
  for (const [role, type, value] of own) {
    const where = `auth.${role}Config`;
    if (value !== null)
      collectProblem(problems, "", () => addProvider(collected, role, { type, value, where }));
    else if (type !== "static") problems.push(`${where}: must be set with auth.${role}Provider`);
  }
  if (tokensFile !== "") {
    collectProblem(problems, `auth.tokensFile: ${tokensFile}: `, () => {
      collected.tokens.push(...parseTokensFile(readList(tokensFile, files, "token"), rules));
    });
  }
  if (issuersFile !== "") {
    collectProblem(problems, `auth.issuersFile: ${issuersFile}: `, () => {
      collected.issuers.push(...parseIssuersFile(readList(issuersFile, files, "issuer"), rules));
    });
  }
  const [first] = [...collected.tokens, ...collected.issuers];
  if (first && operatorToken !== "") {
    // A tenant of its own would take the role operator from the admins of a single tenant.
    const fields = { token: operatorToken, subject: "operator", roles: ["operator"] };
    collectProblem(problems, "auth.operatorToken: ", () => {
      const entry = { ...fields, tenantId: first.tenant ?? undefined };
      collected.tokens.push(...parseTokensFile([entry], rules));
    });
  }
  if (problems.length > 0) throw new ConfigError(problems);
  return collected;
}

interface Provider {
  readonly type: string;
  readonly value: unknown;
  /** Location in the configuration, for error messages. */
  readonly where: string;
}

/** @throws QueueError invalid_argument */
function addProvider(collected: Collected, role: "producer" | "worker", provider: Provider): void {
  const { type, value, where } = provider;
  if (type === "static") {
    collected.tokens.push(parseCodeqToken(role, value, where, collected.rules));
    return;
  }
  if (type === "jwks") {
    collected.issuers.push(parseCodeqIssuer(role, value, where, collected.rules));
    return;
  }
  const { providers } = toFields(value, where);
  if (type !== "multi" || !Array.isArray(providers) || providers.length > providersMax) {
    const text = `${where}.providers must be a list of at most ${providersMax} {"type", "config"}`;
    throw new QueueError("invalid_argument", text);
  }
  for (const [i, one] of providers.entries()) {
    const at = `${where}.providers[${i}]`;
    const { type: inner, config } = toFields(one, at);
    if (inner !== "static" && inner !== "jwks") {
      throw new QueueError("invalid_argument", `${at}.type must be static or jwks`);
    }
    addProvider(collected, role, { type: inner, value: config, where: `${at}.config` });
  }
}

/** Runs a step and records its validation error, if any. */
function collectProblem(problems: string[], where: string, step: () => void): void {
  try {
    step();
  } catch (error) {
    if (!(error instanceof QueueError) && !(error instanceof ConfigError)) throw error;
    problems.push(`${where}${error.message}`);
  }
}

/** Reads a file that contains a non-empty list. @throws ConfigError */
function readList(path: string, files: ConfigFiles, what: string): readonly unknown[] {
  let source: string;
  let mode: number;
  try {
    source = files.read(path);
    mode = files.mode(path);
  } catch (error) {
    throw new ConfigError([error instanceof Error ? error.message : String(error)]);
  }
  if (isOpenToOthers(mode)) throw new ConfigError(["is open to every user; chmod 600 it"]);
  const problems: string[] = [];
  const list = parseYaml(source, problems);
  if (problems.length > 0) throw new ConfigError(problems);
  if (!Array.isArray(list) || list.length === 0) {
    throw new ConfigError([`must be a list of at least one ${what}`]);
  }
  return list;
}
