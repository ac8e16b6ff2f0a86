/**
 * Resolves the server's URL and the token. Precedence: flags, environment, profile, then a
 * node on this machine. The token itself is never a flag, because other users can see command
 * lines. A token file or command is read again when the token expires, and PEM files before new
 * connections.
 */
import { readFileSync, statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { type ClientTls, TlsLoader } from "../clients/typescript/tls.ts";
import type { TokenSource } from "../clients/typescript/token.ts";
import { CliError, cliExitCodes, inputError, usageError } from "./exit-codes.ts";
import { parseSeconds } from "./flags.ts";
import { readToken, runForToken } from "./inputs.ts";
import { type Profile, Profiles } from "./profiles.ts";
import { printable, type Terminal } from "./terminal.ts";

export interface ConnectionFlags {
  readonly url?: string;
  readonly tokenFile?: string;
  readonly tokenCommand?: string;
  readonly profile?: string;
  readonly tlsCa?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  /** In seconds. */
  readonly timeout?: string;
}

export interface CliConnection {
  /** Comma-separated base URLs. */
  readonly url: string;
  /** "" if there is none. A profile's token is sent only to its addresses. */
  readonly token: TokenSource;
  /** Undefined for plaintext connections. */
  readonly tls: ClientTls | undefined;
  readonly timeoutMs: number;
}

const defaultHttp = "//127.0.0.1:8080";
const defaultTimeoutSeconds = 10;
const timeoutSecondsMax = 3600;
/** How often, and at which interval, unusable PEM files are read in case a rotation is under way. */
const tlsAttempts = 10;
const tlsRetryMs = 200;

/** @throws CliError usage, config, noInput */
export async function resolveConnection(
  terminal: Terminal,
  flags: ConnectionFlags,
): Promise<CliConnection> {
  const { env } = terminal;
  const profiles = new Profiles(env);
  const names = profileNames(terminal, flags);
  if (names.length > 1) {
    throw usageError("--profile: only enqueue and work accept several profiles");
  }
  const name = names[0] ?? profiles.current();
  const profile = name === undefined ? {} : profiles.read(name);
  const files = await tlsFiles(env, flags, profile);
  const scheme = files === undefined ? "http:" : "https:";
  const url = flags.url ?? (env["QUORUMQ_URL"] || profile.url) ?? `${scheme}${defaultHttp}`;
  const { token, isFromProfile } = await tokenOf(terminal, flags, profile);
  const foreign = token !== "" && isFromProfile ? foreignAddress(profile, url) : undefined;
  if (foreign !== undefined) {
    terminal.note(
      `quorumq: the token of profile ${name} is not sent to ${printable(foreign)}, which is not one of its addresses; use --token-file`,
    );
  }
  return {
    url,
    tls: files ?? (/^\s*https:/u.test(url) ? {} : undefined),
    token: foreign === undefined ? token : "",
    timeoutMs: timeoutOf(flags),
  };
}

/** Returns the request timeout in ms. @throws CliError usage */
export function timeoutOf({ timeout = `${defaultTimeoutSeconds}` }: ConnectionFlags): number {
  return parseSeconds("--timeout", timeout, { min: 0.001, max: timeoutSecondsMax }) * 1000;
}

/** Returns the profiles named by `--profile east,west`, one per cluster; empty if none is named. */
export function profileNames({ env }: Terminal, { profile }: ConnectionFlags): readonly string[] {
  const names = (profile ?? env["QUORUMQ_PROFILE"] ?? "").split(",").map((name) => name.trim());
  return names.filter((name) => name !== "");
}

/** @throws CliError usage if an address is given, because it would apply to every profile */
export function rejectAddresses({ env }: Terminal, { url }: ConnectionFlags): void {
  if (url || env["QUORUMQ_URL"]) {
    throw usageError("--url, QUORUMQ_URL: an address cannot be used with several profiles");
  }
}

/**
 * Returns the configured PEM files once they are usable; undefined if there are none.
 * @throws CliError usage, noInput, config
 */
async function tlsFiles(
  env: Terminal["env"],
  { tlsCa, tlsCert, tlsKey }: ConnectionFlags,
  profile: Profile,
): Promise<ClientTls | undefined> {
  const paths = {
    ca: tlsCa ?? (env["QUORUMQ_TLS_CA"] || profile.tlsCa),
    cert: tlsCert ?? (env["QUORUMQ_TLS_CERT"] || profile.tlsCert),
    key: tlsKey ?? (env["QUORUMQ_TLS_KEY"] || profile.tlsKey),
  };
  const { ca, cert, key } = paths;
  if (!ca && !cert && !key) return undefined;
  if (!cert !== !key) throw usageError("--tls-cert, --tls-key: both are required");
  const tls: Record<string, string> = {};
  for (const [name, path] of Object.entries(paths)) {
    try {
      if (!path) continue;
      const pem = readFileSync(path, "utf8");
      // A pipe, as from `<(vault read ...)`, can be read only once.
      if (statSync(path).isFile()) tls[`${name}File`] = path;
      else tls[name] = pem;
    } catch (error) {
      throw inputError(`--tls-${name}`, error);
    }
  }
  for (let attempt = 1; ; attempt++) {
    try {
      await TlsLoader.of(tls)?.load();
      return tls;
    } catch (error) {
      const advice = "check --tls-ca, --tls-cert and --tls-key";
      const text = `${(error as Error).message}; ${advice}`;
      if (attempt === tlsAttempts) throw new CliError(cliExitCodes.config, "config", text);
      await setTimeout(tlsRetryMs);
    }
  }
}

/** Returns the first given address that the profile lacks. A profile without any accepts all. */
function foreignAddress(profile: Profile, given: string): string | undefined {
  const own = addressesOf(profile.url);
  if (own.length === 0) return undefined;
  return addressesOf(given).find((address) => !own.includes(address));
}

/** Splits an address list, and reduces URLs to their origins. */
function addressesOf(list = ""): readonly string[] {
  const texts = list.split(",").map((text) => text.trim());
  return texts
    .filter((text) => text !== "")
    .map((text) => (text.includes("://") && URL.canParse(text) ? new URL(text).origin : text));
}

async function tokenOf(
  terminal: Terminal,
  flags: ConnectionFlags,
  profile: Profile,
): Promise<{ readonly token: TokenSource; readonly isFromProfile: boolean }> {
  const given = await givenToken(terminal, flags);
  if (given !== undefined) return { token: given, isFromProfile: false };
  const { token, tokenFile } = profile;
  const isInline = token !== undefined || tokenFile === undefined;
  return {
    token: isInline ? (token ?? "") : await refreshing(() => readToken(terminal, tokenFile)),
    isFromProfile: true,
  };
}

/** Returns the token from a flag or the environment, if any. */
async function givenToken(
  terminal: Terminal,
  { tokenFile, tokenCommand }: ConnectionFlags,
): Promise<TokenSource | undefined> {
  const { env } = terminal;
  if (tokenFile !== undefined && tokenCommand !== undefined) {
    throw usageError("--token-command: cannot be used with --token-file");
  }
  if (tokenFile === "-") return readToken(terminal, tokenFile);
  if (tokenFile !== undefined) return refreshing(() => readToken(terminal, tokenFile));
  if (tokenCommand !== undefined) return refreshing(() => runForToken(tokenCommand));
  const names = ["QUORUMQ_TOKEN", "QUORUMQ_TOKEN_FILE", "QUORUMQ_TOKEN_COMMAND"] as const;
  const set = names.filter((name) => (env[name] ?? "") !== "");
  if (set.length > 1) {
    throw new CliError(cliExitCodes.config, "config", `${set.join(" and ")}: set one of them`);
  }
  const [name] = set;
  if (name === undefined) return undefined;
  const value = env[name] ?? "";
  if (name === "QUORUMQ_TOKEN") return value;
  if (name === "QUORUMQ_TOKEN_COMMAND") return refreshing(() => runForToken(value));
  return refreshing(() => readToken(terminal, value));
}

/** Fetches a token now, so that errors surface early, and again whenever it has expired. */
async function refreshing(fetchToken: () => Promise<string>): Promise<TokenSource> {
  let first: string | null = await fetchToken();
  return () => {
    const token = first;
    first = null;
    return token ?? fetchToken();
  };
}

/** Returns the token for a single request. */
export async function tokenText(source: TokenSource): Promise<string> {
  return typeof source === "string" ? source : source();
}
