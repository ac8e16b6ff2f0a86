/** The connection to a Redis server or a Redis Cluster. No message of this module has the password. */
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { Cluster, Redis, type RedisOptions } from "ioredis";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes, inputError, usageError } from "../exit-codes.ts";
import { readToken } from "../inputs.ts";
import type { CliSession } from "../session.ts";

export interface RedisFlags {
  readonly redisPasswordFile?: string;
  readonly redisTlsCa?: string;
  readonly redisTlsCert?: string;
  readonly redisTlsKey?: string;
}

type Address = Pick<RedisOptions, "username" | "password" | "tls"> & {
  readonly host: string;
  readonly port: number;
  readonly db: number;
};

const keysPerScan = 5_000;
const urlRule = "the Redis URL must be redis[s]://[[user]:password@]host[:port][/database]";

export class RedisConnection {
  private readonly client: Redis | Cluster;
  private readonly address: Address;
  private readonly hashes = new Map<string, string>();

  private constructor(client: Redis | Cluster, address: Address) {
    this.client = client;
    this.address = address;
  }

  /** Connects, and switches to the whole cluster if the server is part of one. @throws CliError */
  static async open(session: CliSession, url: string, flags: RedisFlags): Promise<RedisConnection> {
    const address = await addressOf(session, url, flags);
    const { host, port, db, ...credentials } = address;
    const { importRetryMs, importRetryDelayMs } = constants;
    const options = {
      ...credentials,
      protocol: 2,
      connectionName: "quorumq-import",
      connectTimeout: session.timeoutMs,
      commandTimeout: importRetryMs,
      maxRetriesPerRequest: null,
    } as const;
    // A wrong address fails at once. Later, commands are sent again, which the scripts allow.
    let isOpen = false;
    const retry = () => (isOpen ? importRetryDelayMs : null);
    const single = new Redis({ ...options, host, port, lazyConnect: true, retryStrategy: retry });
    let connection = new RedisConnection(single, address);
    try {
      await session.withinTimeout(connection.connect());
      if (await connection.call(() => isClustered(single))) {
        if (db !== 0) throw usageError("the Redis URL: a Redis Cluster has only database 0");
        connection.close();
        const cluster = new Cluster([{ host, port }], {
          lazyConnect: true,
          redisOptions: options,
          clusterRetryStrategy: retry,
          slotsRefreshTimeout: session.timeoutMs,
          // Certificates have the nodes' names, not their addresses.
          dnsLookup: (name, done) => done(null, name),
        });
        connection = new RedisConnection(cluster, address);
        await connection.connect();
      } else if (db !== 0) {
        // As an option from the start, a database that does not exist would mean database 0.
        await connection.call(() => single.select(db));
        single.options.db = db;
      }
    } catch (error) {
      connection.close();
      throw error instanceof CliError ? error : connection.errorOf(error);
    }
    isOpen = true;
    return connection;
  }

  /** Runs a script on the node that has `key`. @throws CliError */
  run(script: string, key: string, ...args: readonly string[]): Promise<unknown> {
    const hash = this.hashes.get(script) ?? createHash("sha1").update(script).digest("hex");
    this.hashes.set(script, hash);
    return this.call(() =>
      this.client.evalsha(hash, 1, key, ...args).catch((error: Error) => {
        if (!error.message.startsWith("NOSCRIPT")) throw error;
        return this.client.eval(script, 1, key, ...args);
      }),
    );
  }

  /** Yields the keys of a type that match a pattern, some perhaps twice. @throws CliError */
  async *scan(pattern: string, type: "hash" | "string"): AsyncGenerator<readonly string[]> {
    const { client } = this;
    for (const node of client instanceof Cluster ? client.nodes("master") : [client]) {
      let cursor = "0";
      do {
        const [next, keys] = await this.call(() =>
          node.scan(cursor, "MATCH", pattern, "COUNT", keysPerScan, "TYPE", type),
        );
        cursor = next;
        yield keys;
      } while (cursor !== "0");
    }
  }

  /** Returns Redis' names for the types of keys, with `none` for an absent one. */
  typesOf(keys: readonly string[]): Promise<readonly string[]> {
    return this.call(() => Promise.all(keys.map((key) => this.client.type(key))));
  }

  /** Yields a connection to each other database that has keys. It is open until the next one. */
  async *otherDatabases(): AsyncGenerator<readonly [number, RedisConnection]> {
    const { client, address } = this;
    if (client instanceof Cluster) return;
    const keyspace = await this.call(() => client.info("keyspace"));
    for (const db of [...keyspace.matchAll(/^db(\d+):/gmu)].map((match) => Number(match[1]))) {
      if (db === address.db) continue;
      const other = new RedisConnection(client.duplicate({ db }), { ...address, db });
      try {
        await other.connect();
        yield [db, other];
      } finally {
        other.close();
      }
    }
  }

  async delete(key: string): Promise<void> {
    await this.call(() => this.client.del(key));
  }

  /** Returns a string key's value and remaining time; null if it is absent or does not expire. */
  async readExpiring(key: string): Promise<{ value: string; ttlMs: number } | null> {
    const { client } = this;
    const [value, ttlMs] = await this.call(() => Promise.all([client.get(key), client.pttl(key)]));
    return value !== null && ttlMs > 0 ? { value, ttlMs } : null;
  }

  close(): void {
    // Disconnecting a closed client would leave a timer that delays the exit.
    if (this.client.status !== "end") this.client.disconnect();
  }

  private async connect(): Promise<void> {
    // The promise only says that the connection was closed; the event has the reason.
    let cause: unknown;
    this.client.on("error", (error: unknown) => {
      cause ??= error;
    });
    await this.client.connect().catch((error: unknown) => {
      throw this.errorOf(cause ?? error);
    });
  }

  private async call<T>(command: () => Promise<T>): Promise<T> {
    try {
      return await command();
    } catch (error) {
      throw this.errorOf(error);
    }
  }

  private errorOf(error: unknown): CliError {
    const { host, port, password } = this.address;
    const { message, code, name } = error as NodeJS.ErrnoException;
    const reason = message || code || name;
    const text = `Redis at ${host}:${port}: ${password ? reason.replaceAll(password, "…") : reason}`;
    if (/NOAUTH|WRONGPASS|NOPERM|invalid password|can't (run|access)/u.test(reason)) {
      return new CliError(cliExitCodes.noPermission, "permission_denied", text);
    }
    if (/CERT|SSL|TLS|SIGNATURE/u.test(code ?? "")) {
      const advice = "check the scheme, --redis-tls-ca, --redis-tls-cert and --redis-tls-key";
      return new CliError(cliExitCodes.config, "config", `${text}; ${advice}`);
    }
    if (/DB index|READONLY/u.test(reason)) return new CliError(cliExitCodes.config, "config", text);
    return new CliError(cliExitCodes.unavailable, "unavailable", text);
  }
}

async function isClustered(server: Redis): Promise<boolean> {
  return (await server.info("cluster")).includes("cluster_enabled:1");
}

async function addressOf(session: CliSession, text: string, flags: RedisFlags): Promise<Address> {
  const { terminal } = session;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  const isValid = url && /^rediss?:$/u.test(url.protocol) && /^(\/\d*)?$/u.test(url.pathname);
  if (!isValid || url.hostname === "" || url.search !== "" || url.hash !== "") {
    throw usageError(urlRule);
  }
  const host = url.hostname.replace(/^\[|\]$/gu, "");
  const username = decoded(url.username);
  const password =
    flags.redisPasswordFile === undefined
      ? decoded(url.password) || terminal.env["QUORUMQ_REDIS_PASSWORD"]
      : await readToken(terminal, flags.redisPasswordFile);
  const files = readTlsFiles(flags);
  const isTls = url.protocol === "rediss:";
  if (!isTls && Object.keys(files).length > 0) {
    throw usageError("--redis-tls-ca, --redis-tls-cert: the Redis URL must start with rediss://");
  }
  return {
    host,
    port: Number(url.port || 6379),
    db: Number(url.pathname.slice(1)),
    ...(username && { username }),
    ...(password && { password }),
    ...(isTls && { tls: { ...files, ...(isIP(host) === 0 && { servername: host }) } }),
  };
}

function decoded(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    throw usageError("the Redis URL: write % as %25 in the user name and the password");
  }
}

function readTlsFiles(flags: RedisFlags): Readonly<Record<string, Buffer>> {
  const paths = { ca: flags.redisTlsCa, cert: flags.redisTlsCert, key: flags.redisTlsKey };
  if (!paths.cert !== !paths.key) {
    throw usageError("--redis-tls-cert, --redis-tls-key: both are required");
  }
  const files: Record<string, Buffer> = {};
  for (const [name, path] of Object.entries(paths)) {
    try {
      if (path) files[name] = readFileSync(path);
    } catch (error) {
      throw inputError(`--redis-tls-${name}`, error);
    }
  }
  return files;
}
