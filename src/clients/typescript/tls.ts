/** The TLS settings of a client, and how they are reloaded when certificates are rotated. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { createSecureContext } from "node:tls";
import { constants } from "../../common/base/constants/index.ts";
import { explainError } from "../../common/base/system-errors.ts";
import { checkOptions, namesOf } from "./check-options.ts";
import { invalidArgument } from "./errors.ts";
import { createClientEffects } from "./system.ts";

/** TLS settings for gRPC and HTTP. Certificates and keys are PEM, as strings, buffers or files. */
export interface ClientTls {
  /** The trusted CA certificates. Defaults to the CAs bundled with Node. */
  readonly ca?: string | Buffer | undefined;
  /** A client certificate, used together with `key`. It can authenticate in place of a token. */
  readonly cert?: string | Buffer | undefined;
  readonly key?: string | Buffer | undefined;
  /** The path of a file to use in place of `ca`. It is reloaded as `TlsSource` describes. */
  readonly caFile?: string | undefined;
  /** The path of a file to use in place of `cert`. It is reloaded as `TlsSource` describes. */
  readonly certFile?: string | undefined;
  /** The path of a file to use in place of `key`. It is reloaded as `TlsSource` describes. */
  readonly keyFile?: string | undefined;
  /** The name expected in the server's certificate. Defaults to the endpoint's host name. */
  readonly serverName?: string | undefined;
}

/**
 * TLS settings, or a function that returns them. The function is called, and files are read, before
 * each gRPC connection, and at most once per second before HTTP requests. If the result is unusable,
 * as with a half-written file or a key of another certificate, the previous one stays in use. If
 * there is none, the client retries as it does for an unreachable node. A function has 10 s to return.
 */
export type TlsSource = ClientTls | (() => ClientTls | Promise<ClientTls>);

const tlsNames = namesOf<ClientTls>()([
  "ca",
  "cert",
  "key",
  "caFile",
  "certFile",
  "keyFile",
  "serverName",
]);
const parts = ["ca", "cert", "key"] as const;

/** How Node and grpc-js report a connection that is closed after the TLS handshake. */
const droppedConnection = /socket hang up|Failed to connect|ECONNRESET|EPIPE/u;

/** Holds the last usable settings of a source. */
export class TlsLoader {
  private static readonly loaders = new WeakMap<TlsSource, TlsLoader>();
  /**
   * The settings without file names; null until a load has succeeded. Connections are pooled by
   * this object, so it is replaced only when its contents change.
   */
  current: ClientTls | null = null;
  private readonly source: TlsSource;
  private readonly isFixed: boolean;
  /** Why the last load failed; "" if it did not. */
  private failure = "";
  private loadedMs = Number.NEGATIVE_INFINITY;
  private loading: Promise<void> | null = null;

  private constructor(source: TlsSource) {
    this.source = source;
    this.isFixed = typeof source !== "function" && !parts.some((part) => source[`${part}File`]);
    if (typeof source === "function") return;
    checkOptions(source, tlsNames, "tls");
    if (this.isFixed) this.current = source;
    const twice = parts.find((part) => source[part] && source[`${part}File`]);
    if (twice !== undefined) throw invalidArgument(`tls: set ${twice} or ${twice}File, not both`);
  }

  /**
   * Returns the loader that all clients of a source share, or undefined for plaintext.
   * @throws QuorumQError invalid_argument
   */
  static of(source: TlsSource | undefined): TlsLoader | undefined {
    if (!source) return undefined;
    if (Object(source) !== source) throw invalidArgument("tls: must be an object or a function");
    const loader = TlsLoader.loaders.get(source) ?? new TlsLoader(source);
    TlsLoader.loaders.set(source, loader);
    return loader;
  }

  /** Whether the settings can change. */
  get reloads(): boolean {
    return !this.isFixed;
  }

  /**
   * Returns the settings, after loading them again unless they are recent.
   * @param nowMs - the monotonic time; omit it to load them in any case
   * @throws Error if no load has succeeded yet
   */
  async load(nowMs?: number): Promise<ClientTls> {
    const isRecent = nowMs !== undefined && nowMs - this.loadedMs < constants.clientTlsReloadMs;
    if (!this.isFixed && !(isRecent && this.current !== null)) {
      this.loadedMs = nowMs ?? this.loadedMs;
      this.loading ??= this.reload().finally(() => {
        this.loading = null;
      });
      await this.loading;
    }
    if (this.current === null) throw new Error(`no usable TLS settings: ${this.failure}`);
    return this.current;
  }

  /** Appends what is wrong with the client's own certificate, if anything, to an error message. */
  explain(message: string, wallMs: number): string {
    const stale = this.failure && `the new TLS settings are unusable: ${this.failure}`;
    const cert = this.current?.cert;
    const guess = cert === undefined ? "may require a" : "may reject the";
    const dropped = droppedConnection.test(message) ? `the server ${guess} client certificate` : "";
    const notes = [invalidityOf(cert, wallMs) || dropped, stale].filter((note) => note !== "");
    return notes.length === 0 ? message : `${message} (${notes.join("; ")})`;
  }

  /** Never rejects. */
  private async reload(): Promise<void> {
    const { source, current } = this;
    try {
      const given = typeof source === "function" ? await withinTimeout(source()) : source;
      const next = withFilesRead(checkOptions(given, tlsNames, "tls"));
      const isSame = (name: (typeof parts)[number] | "serverName") =>
        String(next[name]) === String(current?.[name]);
      if (current === null || !parts.every(isSame) || !isSame("serverName")) {
        checkUsable(next, given);
        this.current = next;
      }
      this.failure = "";
    } catch (error) {
      this.failure = explainError(error);
    }
  }
}

/** A function that hangs would otherwise block every later load. */
function withinTimeout(result: ClientTls | Promise<ClientTls>): Promise<ClientTls> {
  return new Promise((resolve, reject) => {
    const timer = createClientEffects().timers.after(constants.clientTlsWaitMs, () =>
      reject(new Error("the tls function timed out")),
    );
    void Promise.resolve(result).then(resolve, reject).finally(timer.cancel);
  });
}

/** @throws the error of the file system */
function withFilesRead({ caFile, certFile, keyFile, ...given }: ClientTls): ClientTls {
  const read = (path: string | undefined) => (path ? readFileSync(path, "utf8") : undefined);
  const { ca, cert, key } = given;
  return {
    ...given,
    ca: ca ?? read(caFile),
    cert: cert ?? read(certFile),
    key: key ?? read(keyFile),
  };
}

/**
 * Checks what a rotation can leave behind for a moment. Node would take an empty `ca` for its
 * bundled CAs, and ignore a truncated certificate at the end of a list.
 * @param names - the source, for the paths in messages
 * @throws Error
 */
function checkUsable({ ca, cert, key }: ClientTls, names: ClientTls): void {
  const { caFile = "ca", certFile = "cert", keyFile = "key" } = names;
  if (ca !== undefined) parsePem(caFile, "certificate", () => certificatesOf(ca));
  if (cert === undefined && key === undefined) return;
  const [own] = parsePem(certFile, "certificate", () => certificatesOf(cert ?? ""));
  if (!own?.checkPrivateKey(parsePem(keyFile, "key", () => createPrivateKey(key ?? "")))) {
    throw new Error(`${keyFile} is not the key of ${certFile}`);
  }
  // OpenSSL also rejects keys and signatures that are too weak.
  createSecureContext({ cert, key });
}

function parsePem<T>(name: string, what: string, parse: () => T): T {
  try {
    return parse();
  } catch {
    throw new Error(`${name} is not a complete PEM ${what}`);
  }
}

/** @throws Error if there is none, or one is malformed */
function certificatesOf(pem: string | Buffer): readonly X509Certificate[] {
  const blocks = String(pem).split(/(?=-----BEGIN )/u);
  const found = blocks.filter((block) => /^-----BEGIN [A-Z0-9 ]*CERTIFICATE-----/u.test(block));
  return (found.length > 0 ? found : [""]).map((block) => new X509Certificate(block));
}

/** Returns why a certificate is not valid at a Unix time in ms, or "". */
function invalidityOf(cert: ClientTls["cert"], wallMs: number): string {
  if (cert === undefined) return "";
  try {
    const { validFrom, validTo } = new X509Certificate(cert);
    // biome-ignore lint/style/noRestrictedGlobals: parses dates, and does not read the clock
    const [fromMs = 0, toMs = 0] = [validFrom, validTo].map((text) => Date.parse(text));
    if (wallMs > toMs) return `the client certificate expired on ${validTo}`;
    return wallMs < fromMs ? `the client certificate is not valid before ${validFrom}` : "";
  } catch {
    return "the client certificate is not a complete PEM certificate";
  }
}
