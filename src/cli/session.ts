/** The context of one command: terminal, output and clients. */

import type { HttpClient } from "../client/deprecated/http-client.ts";
import { createHttpClient } from "../client/deprecated/http-client.ts";
import { QuorumQError } from "../client/errors.ts";
import type { ConnectOptions } from "../client/grpc/connect.ts";
import type { ClusterAddress, ClustersOptions } from "../client/multi-cluster/clusters.ts";
import { type ClientEffects, createClientEffects } from "../client/system.ts";
import { type ClientTls, TlsLoader } from "../client/tls.ts";
import {
  type CliConnection,
  type ConnectionFlags,
  profileNames,
  rejectAddresses,
  resolveConnection,
  timeoutOf,
} from "./connection.ts";
import { Output } from "./output.ts";
import type { Terminal } from "./terminal.ts";

export interface GlobalFlags extends ConnectionFlags {
  readonly json?: boolean;
}

export class CliSession {
  readonly terminal: Terminal;
  readonly output: Output;
  readonly effects: ClientEffects = createClientEffects();
  private readonly flags: GlobalFlags;
  private resolved: CliConnection | null = null;

  constructor(terminal: Terminal, flags: GlobalFlags) {
    this.terminal = terminal;
    this.flags = flags;
    this.output = new Output(terminal, flags.json === true);
  }

  /** The request timeout in ms. @throws CliError usage */
  get timeoutMs(): number {
    return timeoutOf(this.flags);
  }

  /** Resolves the addresses and the token once. @throws CliError */
  async connection(): Promise<CliConnection> {
    this.resolved ??= await resolveConnection(this.terminal, this.flags);
    return this.resolved;
  }

  /**
   * Returns the connection options for producers and workers, for one cluster or for several
   * (`--profile east,west`).
   * @throws CliError
   */
  async clients(): Promise<ConnectOptions | ClustersOptions> {
    const { effects } = this;
    const names = profileNames(this.terminal, this.flags);
    if (names.length < 2) return { ...(await this.addresses()), effects };
    rejectAddresses(this.terminal, this.flags);
    const clusters: ClusterAddress[] = [];
    for (const name of names) clusters.push({ name, ...(await this.at(name).addresses()) });
    return { clusters, effects };
  }

  private async addresses(): Promise<Omit<ClusterAddress, "name">> {
    const { grpc, tokenFor, tls } = await this.connection();
    return { endpoints: grpc, token: tokenFor("grpc"), tls };
  }

  /** Returns the current TLS settings for a request that bypasses the SDK's clients. */
  async loadTls(): Promise<ClientTls | undefined> {
    return TlsLoader.of((await this.connection()).tls)?.load();
  }

  /** Returns a session for one of several profiles. */
  at(profile: string | undefined): CliSession {
    return profile === undefined ? this : new CliSession(this.terminal, { ...this.flags, profile });
  }

  /** @throws CliError; QuorumQError invalid_argument for a malformed address */
  async http(): Promise<HttpClient> {
    const { http, timeoutMs, tokenFor, tls } = await this.connection();
    const token = tokenFor("http");
    return createHttpClient({ endpoints: http, token, tls, timeoutMs, effects: this.effects });
  }

  /**
   * Waits for the promise, by default at most for `--timeout`.
   * @throws QuorumQError timeout
   */
  async withinTimeout<T>(promise: Promise<T>, timeoutMs = this.timeoutMs): Promise<T> {
    const over = new AbortController();
    const late = this.sleep(timeoutMs, over.signal).then((): never => {
      throw new QuorumQError("timeout", "no server responded in time");
    });
    // The loser of the race is ignored.
    late.catch(() => undefined);
    try {
      return await Promise.race([promise, late]);
    } finally {
      over.abort();
    }
  }

  /** Resolves after `ms`, or as soon as the signal is aborted. */
  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      if (signal?.aborted === true) return resolve();
      const end = (): void => {
        timer.cancel();
        signal?.removeEventListener("abort", end);
        resolve();
      };
      const timer = this.effects.timers.after(ms, end);
      signal?.addEventListener("abort", end);
    });
  }
}
