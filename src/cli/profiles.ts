/**
 * A profile is a named set of server addresses and credentials. Each is one file that is replaced
 * atomically, so concurrent writers cannot corrupt it.
 *
 *   $QUORUMQ_PROFILES, or $XDG_CONFIG_HOME/quorumq, or ~/.config/quorumq
 *     profiles/<name>.json   {url?, tokenFile?, token?, tlsCa?, tlsCert?, tlsKey?}, mode 0600
 *     current                the name of the default profile
 */

import {
  existsSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { withoutNulls } from "../clients/typescript/check-options.ts";
import { explainError } from "../common/base/system-errors.ts";
import { makeDirectories } from "../common/platform/directories.ts";
import { CliError, cliExitCodes, usageError } from "./exit-codes.ts";

export interface Profile {
  /** Comma-separated URLs. */
  readonly url?: string;
  readonly tokenFile?: string;
  readonly token?: string;
  /** Paths of PEM files. */
  readonly tlsCa?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
}

/** Returns ~/.config, or "" if the user has no home directory, as in some containers. */
function defaultConfigFolder(home: () => string): string {
  try {
    return join(home(), ".config");
  } catch {
    return ""; // no HOME, and no entry in the password file
  }
}

const fields = ["url", "tokenFile", "token", "tlsCa", "tlsCert", "tlsKey"] as const;
const namePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/u;

export class Profiles {
  /** "" if there is no configuration directory. */
  private readonly folder: string;

  /** @param home - returns the user's home directory; may throw if there is none */
  constructor(env: Readonly<Record<string, string | undefined>>, home: () => string = homedir) {
    const config = env["XDG_CONFIG_HOME"] || defaultConfigFolder(home);
    this.folder = env["QUORUMQ_PROFILES"] || (config === "" ? "" : join(config, "quorumq"));
  }

  /** @throws CliError notFound, config */
  read(name: string): Profile {
    const path = this.pathOf(name);
    let text: string;
    try {
      text = readFileSync(path, "utf8");
    } catch (error) {
      if (!isMissing(error)) throw configError(`${path}: ${explainError(error)}`);
      throw new CliError(cliExitCodes.config, "config", `profile ${name}: does not exist`);
    }
    const profile = parseProfile(text, path);
    if (profile.token !== undefined && (statSync(path).mode & 0o077) !== 0) {
      throw configError(`${path}: holds a token and others may read it; chmod 600`);
    }
    return profile;
  }

  list(): readonly string[] {
    if (this.folder === "") return [];
    try {
      return readdirSync(join(this.folder, "profiles"))
        .filter((file) => file.endsWith(".json"))
        .map((file) => file.slice(0, -".json".length))
        .sort();
    } catch (error) {
      if (isMissing(error)) return [];
      throw configError(explainError(error));
    }
  }

  /** Replaces the profile atomically. */
  write(name: string, profile: Profile): void {
    const path = this.pathOf(name);
    this.replace(path, `${JSON.stringify(profile, null, 2)}\n`);
  }

  /** @throws CliError config if the profile does not exist */
  remove(name: string): void {
    this.read(name);
    rmSync(this.pathOf(name));
    if (this.current() === name) rmSync(join(this.folder, "current"), { force: true });
  }

  /** Returns the name of the default profile, if one was chosen. */
  current(): string | undefined {
    if (this.folder === "") return undefined;
    try {
      return readFileSync(join(this.folder, "current"), "utf8").trim() || undefined;
    } catch (error) {
      if (isMissing(error) || isInaccessible(error)) return undefined;
      throw configError(explainError(error));
    }
  }

  use(name: string): void {
    this.read(name);
    this.replace(join(this.folder, "current"), `${name}\n`);
  }

  private pathOf(name: string): string {
    if (!namePattern.test(name)) {
      throw usageError(
        `profile ${JSON.stringify(name)}: a name is [A-Za-z0-9][A-Za-z0-9._-]{0,63}`,
      );
    }
    if (this.folder === "") {
      throw configError("profiles: this user has no home directory; set QUORUMQ_PROFILES");
    }
    return join(this.folder, "profiles", `${name}.json`);
  }

  private replace(path: string, text: string): void {
    const temporary = `${path}.${process.pid}`;
    try {
      makeDirectories(join(this.folder, "profiles"), 0o700);
    } catch (error) {
      throw unwritableError(error);
    }
    try {
      writeFileSync(temporary, text, { mode: 0o600 });
      renameSync(temporary, path);
    } catch (error) {
      if (existsSync(temporary)) rmSync(temporary);
      throw unwritableError(error);
    }
  }
}

function parseProfile(text: string, path: string): Profile {
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch {
    throw configError(`${path}: not JSON`);
  }
  if (typeof parsed !== "object" || parsed === null || Array.isArray(parsed)) {
    throw configError(`${path}: must be a JSON object`);
  }
  const profile = withoutNulls(parsed);
  for (const [name, value] of Object.entries(profile)) {
    if (!(fields as readonly string[]).includes(name))
      throw configError(`${path}: unknown field ${name}`);
    if (typeof value !== "string") throw configError(`${path}: ${name}: must be a string`);
  }
  return profile;
}

function configError(text: string): CliError {
  return new CliError(cliExitCodes.config, "config", text);
}

function unwritableError(error: unknown): CliError {
  return configError(`${explainError(error)}; QUORUMQ_PROFILES selects the folder for profiles`);
}

function isMissing(error: unknown): boolean {
  return hasCode(error, ["ENOENT", "ENOTDIR"]);
}

/** `sudo -u` and services may leave another user's directory in HOME; it counts as empty. */
function isInaccessible(error: unknown): boolean {
  return hasCode(error, ["EACCES", "EPERM"]);
}

function hasCode(error: unknown, codes: readonly string[]): boolean {
  return error instanceof Error && "code" in error && codes.includes(String(error.code));
}
