/** What the HTTP handlers and the features' jobs need around a router, without a real process. */
import { present } from "../../../src/common/base/assert.ts";
import type { Effects, Metrics } from "../../../src/common/base/effects.ts";
import { localLevels } from "../../../src/common/base/feature-level.ts";
import {
  createHttpContext,
  forwardingContext,
  type HttpContext,
  type HttpDeps,
} from "../../../src/server/edge/http/context.ts";
import type { FeatureContext } from "../../../src/server/features/feature.ts";
import { features } from "../../../src/server/node/features.ts";
import { createPorts } from "../../../src/server/node/ports.ts";
import { TaskHistoryRouter } from "../../../src/server/router/admin/task-history.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { filesOf, parse } from "../../unit/server/config/sources.ts";
import { type Exchange, specIdentity } from "./http-api.ts";

const { config } = parse({
  env: { QUORUMQ_WEBHOOKS_SECRET: "a secret that is long enough to sign with" },
});
const [someCalendar] = features.flatMap((one) => one.createCalendar?.(config, filesOf({})) ?? []);
export const calendar = present(someCalendar, "a calendar");
const levels = localLevels();
export const self = {
  id: "n1",
  version: "0",
  levels,
  timeZones: "",
  raftEnabled: false,
  raftAddr: "",
  httpUrl: "",
  grpcAddr: "",
};
const httpOptions = {
  ...config.http,
  ...config.limits,
  nodeId: self.id,
  version: self.version,
  cursorSecret: "secret",
  checkWebhookUrl: () => null,
  maxAttemptsDefault: config.defaults.maxAttempts,
  retentionDefault: config.retention,
  leaseSecondsDefault: config.defaults.leaseSeconds,
};

const ignore = () => undefined;
const instrument = () => ({ add: ignore, set: ignore, observe: ignore });
export const metrics: Metrics = {
  counter: instrument,
  gauge: instrument,
  histogram: instrument,
  gaugeFrom: ignore,
  counterFrom: ignore,
  histogramFrom: ignore,
};

export interface Contexts {
  readonly http: HttpContext;
  /** For requests that are forwarded to the leader instead of redirected. */
  readonly forwarding: HttpContext;
  readonly jobs: FeatureContext;
}

export function createContexts(router: ShardRouter, effects: Effects): Contexts {
  const base = { ...effects, calendar, self, config, budget: router.nodeBudget, placement: null };
  const ports = createPorts(router, { ...base, network: null, otherGroups: () => [] });
  const taskHistory = new TaskHistoryRouter(router.routes);
  // A route that accepts several roles asks for the caller's identity in each of them.
  const authenticator = {
    authenticate: (_token: unknown, _role: unknown, socket?: Exchange["raw"]["socket"]) =>
      socket?.caller ?? specIdentity,
  };
  const ofWorkers = { holders: { record: ignore }, workers: { claimStarted: () => ignore } };
  const deps = { ...effects, ...ports, authenticator, taskHistory, ...ofWorkers };
  const http = createHttpContext(deps as unknown as HttpDeps, httpOptions, "");
  return {
    http,
    forwarding: forwardingContext(http),
    jobs: { ...base, router, admin: ports.admin, shards: new ShardClient(router) },
  };
}
