/** The context of one command: terminal, output and clients. */

import type { Client, MultiClusterClient } from "../clients/typescript/client.ts";
import { createClient } from "../clients/typescript/create-client.ts";
import { QuorumQError } from "../clients/typescript/errors.ts";
import type { ConnectOptions } from "../clients/typescript/grpc/connect.ts";
import { createGrpcFinder } from "../clients/typescript/grpc/discovery.ts";
import { HttpRequester } from "../clients/typescript/http/request.ts";
import { abortableSleep } from "../clients/typescript/retry.ts";
import { type ClientEffects, createClientEffects } from "../clients/typescript/system.ts";
import { type ClientTls, TlsLoader } from "../clients/typescript/tls.ts";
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

interface ClientOverrides {
  /** One node of the cluster, in place of the configured URL. */
  readonly url?: string;
  readonly timeoutMs?: number;
  /** Whether to fail over to the cluster's other nodes, which costs a request. */
  readonly discover?: boolean;
  readonly onMissingShards?: (shards: readonly number[]) => void;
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
   * Creates the client that enqueues or works, for one cluster or for several
   * (`--profile east,west`). It prefers gRPC, and must be closed.
   * @throws CliError
   */
  async streamClient(): Promise<Client | MultiClusterClient> {
    const { effects, timeoutMs } = this;
    const names = profileNames(this.terminal, this.flags);
    if (names.length < 2) {
      const { url, ...options } = await this.streamAddress();
      return createClient(url, { ...options, effects, timeoutMs });
    }
    rejectAddresses(this.terminal, this.flags);
    const clusters = [];
    for (const name of names) clusters.push({ name, ...(await this.at(name).streamAddress()) });
    return createClient({ clusters, effects, timeoutMs });
  }

  /**
   * Returns the options for gRPC streams that bypass the client.
   * @throws QuorumQError timeout if no gRPC port can be reached
   */
  async grpcOptions(): Promise<ConnectOptions> {
    const { effects, timeoutMs } = this;
    const { url, token, tls } = await this.streamAddress();
    const urls = url.split(",").map((one) => one.trim());
    const options = { token, tls, timeoutMs, effects };
    const http = new HttpRequester({ ...options, endpoints: urls, discover: true });
    const settings = {
      ...options,
      name: undefined,
      urls,
      grpc: undefined,
      transport: "grpc",
    } as const;
    return (await createGrpcFinder(settings, http)()) as ConnectOptions;
  }

  private async streamAddress() {
    const { url, token, tls } = await this.connection();
    return { url, token, tls };
  }

  /** Returns the current TLS settings for a request that bypasses the SDK's clients. */
  async loadTls(): Promise<ClientTls | undefined> {
    return TlsLoader.of((await this.connection()).tls)?.load();
  }

  /** Returns a session for one of several profiles. */
  at(profile: string | undefined): CliSession {
    return profile === undefined ? this : new CliSession(this.terminal, { ...this.flags, profile });
  }

  /**
   * Returns a client that uses only HTTP, and need not be closed.
   * @throws CliError; QuorumQError invalid_argument for a malformed address
   */
  async client(own: ClientOverrides = {}): Promise<Client> {
    const { url, timeoutMs, token, tls } = await this.connection();
    return createClient(own.url ?? url, {
      token,
      tls,
      timeoutMs: own.timeoutMs ?? timeoutMs,
      transport: "http",
      discover: own.discover ?? false,
      onMissingShards: own.onMissingShards,
      effects: this.effects,
    });
  }

  /** Like `client`, for a command that only shows a list or counts: they may lack shards. */
  viewClient(): Promise<Client> {
    return this.client({ onMissingShards: (shards) => this.output.warnOfMissing(shards) });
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
    return abortableSleep(this.effects.timers, ms, signal).catch(() => undefined);
  }
}
