/** Starts the real HTTP server on a free loopback port, with a fake router behind it. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { Readable } from "node:stream";
import type { ClientRateLimiter } from "../../../../../src/common/base/client-rate-limiter.ts";
import { defaultBudget } from "../../../../../src/common/base/constants/budget.ts";
import type { LogFields } from "../../../../../src/common/base/effects.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import type { HealthWarning } from "../../../../../src/common/base/health-warning.ts";
import { createLogger } from "../../../../../src/common/platform/logger.ts";
import { createMetrics, type MetricsRegistry } from "../../../../../src/common/platform/metrics.ts";
import {
  createClock,
  createRandom,
  createTimers,
} from "../../../../../src/common/platform/system.ts";
import { createWebhookUrlCheck } from "../../../../../src/common/platform/webhook-addresses.ts";
import { Authenticator } from "../../../../../src/server/auth/authenticator.ts";
import type { TokenEntry } from "../../../../../src/server/auth/token-entries.ts";
import type { HttpDeps, HttpServerLimits } from "../../../../../src/server/edge/http/context.ts";
import type { DashboardFiles } from "../../../../../src/server/edge/http/dashboard-files.ts";
import { createHttpServer, type HttpServer } from "../../../../../src/server/edge/http/server.ts";
import { emptyContent } from "../../../../../src/server/features/definitions/content.ts";
import type { WebhookService } from "../../../../../src/server/features/webhooks/service.ts";
import { features } from "../../../../../src/server/node/features.ts";
import type { TaskHistoryView } from "../../../../../src/server/router/admin/task-history.ts";
import { ConnectionTable } from "../../../../../src/server/router/connection-table.ts";
import { parse } from "../../config/sources.ts";
import { FakeAdmin } from "./fakes/admin.ts";
import { fakeBatches } from "./fakes/batches.ts";
import { FakeBulkActions } from "./fakes/bulk-actions.ts";
import { fakeElections } from "./fakes/elections.ts";
import { FakeLimits } from "./fakes/limits.ts";
import { FakeLive } from "./fakes/live.ts";
import { FakeMembers } from "./fakes/members.ts";
import { fakeHistory, fakeOverview } from "./fakes/overview.ts";
import { fakeOwners } from "./fakes/owners.ts";
import { fakePlacement } from "./fakes/placement.ts";
import { FakeRouter } from "./fakes/router.ts";
import { FakeSchedules } from "./fakes/schedules.ts";
import { fakeSteps } from "./fakes/steps.ts";
import { fakeTransactions } from "./fakes/transactions.ts";
import { FakeWorkflows } from "./fakes/workflows.ts";

export interface Setup {
  /** If absent, the server requires no token. */
  readonly tokens?: readonly TokenEntry[];
  readonly limits?: Partial<HttpServerLimits>;
  readonly connections?: number;
  readonly payloadBytes?: number;
  readonly bodyBytes?: number;
  readonly heldBodiesBytes?: number;
  readonly corsOrigins?: readonly string[];
  readonly slowMs?: number;
  readonly dashboard?: DashboardFiles;
  readonly rates?: ClientRateLimiter;
  readonly webhookSecrets?: WebhookService["secrets"];
  readonly signIn?: HttpDeps["signIn"];
}

export interface TestResponse {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
  /** The body as JSON, {} if it is empty. */
  readonly body: Readonly<Record<string, unknown>>;
}

export class Harness {
  readonly router = new FakeRouter();
  readonly admin = new FakeAdmin();
  /** Receives the requests that are forwarded. */
  readonly forwardingAdmin = new FakeAdmin();
  readonly members = new FakeMembers();
  readonly schedules = new FakeSchedules();
  readonly workflows = new FakeWorkflows();
  readonly limits = new FakeLimits();
  readonly logLines: string[] = [];
  readonly metrics: MetricsRegistry = createMetrics();
  readonly authenticator: Authenticator;
  readonly server: HttpServer;
  healthWarnings: readonly HealthWarning[] = [];
  readonly live = new FakeLive();
  readonly bulk = new FakeBulkActions();
  readonly subscriptions: Parameters<WebhookService["set"]>[] = [];
  /** The history of every task. */
  taskHistory: TaskHistoryView | null = null;
  /** Offset of the server's wall clock. */
  aheadMs = 0;
  port = 0;

  constructor(setup: Setup) {
    const clock = createClock();
    if (setup.heldBodiesBytes !== undefined) {
      const buffers = { ...defaultBudget.buffers, httpHeldBodiesBytes: setup.heldBodiesBytes };
      this.router.nodeBudget = { ...defaultBudget, buffers };
    }
    const { tokens = [] } = setup;
    const open = setup.tokens === undefined;
    this.authenticator = new Authenticator({ tokens, open, producerAsWorker: false });
    const write = (line: string) => this.logLines.push(line);
    const noDefinition = () => Promise.reject(new QueueError("not_found", "no definition"));
    const resetDefinition = {
      queue: "mail",
      version: "",
      content: emptyContent,
      baselines: [],
      overrides: [],
      seenAtMs: null,
    };
    const services = {
      schedules: this.schedules,
      workflows: this.workflows,
      batches: fakeBatches,
      steps: fakeSteps,
      transactions: fakeTransactions,
      ordering: {
        blockedKeys: () => Promise.resolve({ items: [], next: null }),
        skip: () => Promise.resolve("01890a5d-ac96-774b-bcce-b30209900000"),
      },
      output: { append: () => Promise.resolve(44) },
      clock: { repair: () => Promise.resolve(0) },
      definitions: {
        renewSeconds: 10,
        publish: () => Promise.resolve([]),
        list: () => Promise.resolve({ definitions: [], next: null }),
        get: () => Promise.resolve(resetDefinition),
        reset: () => Promise.resolve(resetDefinition),
        remove: noDefinition,
      },
      placement: fakePlacement,
      limits: this.limits,
      elections: fakeElections,
      ownership: fakeOwners,
      topics: this.limits,
      webhooks: {
        secrets: setup.webhookSecrets ?? (() => []),
        set: async (...call: Parameters<WebhookService["set"]>) => {
          this.subscriptions.push(call);
          return 1_790_000_000_000;
        },
      },
    };
    const ports = { router: this.router, admin: this.admin, bulk: this.bulk, services };
    const forwarded = { ...ports, admin: this.forwardingAdmin };
    this.server = createHttpServer(
      {
        ...ports,
        tracking: () => ports,
        forwarding: { ...forwarded, tracking: () => forwarded },
        overview: fakeOverview,
        workers: {
          claimStarted: () => () => undefined,
          list: async () => ({ workers: new Map(), isAll: true }),
        },
        holders: { record: () => undefined, find: async () => null },
        loadHistory: fakeHistory,
        taskHistory: {
          read: () => Promise.resolve(this.taskHistory),
          readOutput: () => Promise.resolve({ chunks: [], position: 0, hasMore: false }),
          versionTag: () => Promise.resolve("1"),
        },
        live: this.live,
        members: this.members,
        clusterId: () => "c1",
        openBackup: async () =>
          Object.assign(Readable.from(["an archive"]), { recycle: () => undefined }),
        authenticator: this.authenticator,
        clock: { ...clock, wallMs: () => clock.wallMs() + this.aheadMs },
        timers: createTimers(),
        random: createRandom(),
        logger: createLogger({ level: "debug", format: "json", write }),
        metrics: this.metrics,
        renderMetrics: () => this.metrics.render(),
        healthWarnings: () => this.healthWarnings,
        dashboard: setup.dashboard,
        signIn: setup.signIn,
        acceptor: undefined,
        connectionTable: new ConnectionTable(setup.connections ?? defaultBudget.connections, clock),
        ...(setup.rates && { rates: setup.rates }),
      },
      {
        ...parse({}).config.http,
        port: 0,
        nodeId: "n1",
        version: "1.2.3",
        cursorSecret: "a secret",
        payloadBytes: setup.payloadBytes ?? 1024 * 1024,
        bodyBytes: setup.bodyBytes ?? 8 * 1024 * 1024,
        checkWebhookUrl: createWebhookUrlCheck({ allow: ["10.1.0.0/16"], allowsLoopback: true }),
        maxAttemptsDefault: 5,
        retentionDefault: { doneSeconds: 86_400, failedSeconds: 1_209_600 },
        leaseSecondsDefault: 300,
        ...(setup.corsOrigins && { corsOrigins: setup.corsOrigins }),
        ...(setup.slowMs !== undefined && { slowMs: setup.slowMs }),
        ...(setup.limits === undefined ? {} : { limits: setup.limits }),
      },
      features,
    );
  }

  async send(
    method: string,
    path: string,
    body?: unknown,
    headers: Record<string, string> = {},
  ): Promise<TestResponse> {
    const hasBody = body !== undefined;
    const fetched = await fetch(`http://127.0.0.1:${this.port}${path}`, {
      method,
      redirect: "manual",
      headers: { ...(hasBody ? { "content-type": "application/json" } : {}), ...headers },
      ...(hasBody ? { body: typeof body === "string" ? body : JSON.stringify(body) } : {}),
    });
    return toResponse(fetched.status, fetched.headers, await fetched.text());
  }

  post(path: string, body?: unknown, headers?: Record<string, string>): Promise<TestResponse> {
    return this.send("POST", path, body, headers);
  }

  get(path: string, headers?: Record<string, string>): Promise<TestResponse> {
    return this.send("GET", path, undefined, headers);
  }

  /** Sends bytes unchanged; returns the data received until the server closed. */
  async raw(bytes: string | Buffer): Promise<TestResponse> {
    const socket = await this.connect();
    socket.write(bytes);
    return parseRaw(await readAll(socket));
  }

  async connect(): Promise<Socket> {
    const socket = connect(this.port, "127.0.0.1");
    // A reset after the response also counts as a close.
    socket.on("error", () => undefined);
    await once(socket, "connect");
    return socket;
  }

  debugLines(): readonly LogFields[] {
    return this.logLines.map((line) => JSON.parse(line) as LogFields);
  }
}

const started: Harness[] = [];

/**
 * Closes every server of this file, also after failed tests, so that none keeps the process alive.
 */
export async function closeAll(): Promise<void> {
  await Promise.all(started.map((harness) => harness.server.close(0)));
}

export async function startHttp(setup: Setup = {}): Promise<Harness> {
  const harness = new Harness(setup);
  started.push(harness);
  const { port } = await harness.server.listen();
  harness.port = port;
  return harness;
}

export async function readAll(socket: Socket): Promise<string> {
  const chunks: Buffer[] = [];
  socket.on("data", (chunk: Buffer) => chunks.push(chunk));
  await once(socket, "close");
  return Buffer.concat(chunks).toString("latin1");
}

export function parseRaw(text: string): TestResponse {
  const end = text.indexOf("\r\n\r\n");
  const [first = "", ...lines] = text.slice(0, Math.max(end, 0)).split("\r\n");
  const headers = new Headers();
  for (const line of lines)
    headers.append(line.split(": ")[0] ?? "", line.replace(/^[^:]*: /u, ""));
  return toResponse(Number(first.split(" ")[1] ?? 0), headers, text.slice(end + 4));
}

function toResponse(status: number, headers: Headers, text: string): TestResponse {
  const isJson = headers.get("content-type")?.startsWith("application/json") === true;
  const body = isJson && text !== "" ? (JSON.parse(text) as Record<string, unknown>) : {};
  return { status, headers, text, body };
}

/**
 * Asserts that an error response has the status, the code and a request ID, and leaks no internals.
 */
export function assertRejected(
  response: TestResponse,
  status: number,
  code: string,
  field?: string,
): void {
  const seen = {
    status: response.status,
    code: response.body["code"],
    field: response.body["field"],
  };
  assert.deepEqual(seen, { status, code, field }, response.text);
  assert.equal(typeof response.body["error"], "string");
  assert.match(String(response.body["requestId"]), /^[0-9a-f]{8}-[0-9a-z]+$/u);
  assert.equal(response.headers.get("x-request-id"), response.body["requestId"]);
  assert.equal(response.headers.get("cache-control"), "no-store");
  assert.doesNotMatch(response.text, /node_modules|\.ts:|\bat \w+ \(/u);
}
