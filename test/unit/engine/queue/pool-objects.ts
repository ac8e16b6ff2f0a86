/** For each kind of object in a memory pool, the commands that add, keep and remove one. */
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import type { NonCreateCommand } from "../../../../src/engine/queue/registry.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";

export interface PoolObject {
  readonly pool: string;
  /** Whether every shard stores it. */
  readonly isShared?: boolean;
  /** Must run before the first `add`. */
  prepare?(tenant: string): NonCreateCommand;
  /** Repeating it is an update or a renewal that needs no memory. */
  add(tenant: string, i: number): NonCreateCommand;
  /** Absent if only a holder can free it. */
  remove?(tenant: string, i: number): NonCreateCommand;
}

function recordOf(payloadBytes: number): Buffer {
  const out = new ByteWriter(64 + payloadBytes);
  const task = { maxAttempts: 1, delayMs: 0, runAtMs: 0, metadata: null };
  encodeTaskRecord(out, task, Buffer.alloc(payloadBytes, "1"), 0, payloadBytes);
  return out.finish();
}

export function setSchedule(tenant: string, name: string, payloadBytes: number): NonCreateCommand {
  const when = JSON.stringify({ times: ["2090-01-01T00:00:00Z"] });
  const policies = { overlap: "allow", missed: "skip", missedMs: 0, maxRuns: 0 } as const;
  const task = { queue: "report", priority: 0, record: recordOf(payloadBytes) };
  const definition = { tenant, name, when, shiftMs: 0, spreadMs: 0, ...policies, ...task };
  return { kind: "setSchedule", tenant, definition, fromMs: 0, schedulesMax: 50_000 };
}

export function bidOf(election: string, candidate: string) {
  return { election, candidate, leaseMs: 3_600_000, value: null };
}

export function heartbeatOf(group: string, member: string, resources: readonly string[] = []) {
  const share = { weight: 1, cap: 0, isStandby: false };
  return { group, member, leaseMs: 3_600_000, ...share, version: 0, resources };
}

const resourcesOf = (i: number) => Array.from({ length: 20 }, (_, k) => `resource-${i}-${k}`);
const terms = {
  url: "https://example.com/work",
  mode: "fanout",
  group: "",
  intervalMs: 1,
} as const;

export const poolObjects = {
  schedules: {
    pool: "schedules",
    add: (tenant, i) => setSchedule(tenant, `schedule-${i}`, 100),
    remove: (tenant, i) => ({
      kind: "changeSchedule",
      tenant,
      name: `schedule-${i}`,
      action: "delete",
      fromMs: 0,
    }),
  },
  definitions: {
    pool: "definitions",
    add: (tenant, i) => ({
      kind: "publishDefinitions",
      tenant,
      mode: "start",
      rollbackMs: 30_000,
      items: [
        {
          queue: `queue-${i}`,
          version: "0123456789abcdef",
          content: JSON.stringify({ i, text: "a".repeat(200) }),
        },
      ],
    }),
    remove: (tenant, i) => ({
      kind: "changeDefinition",
      tenant,
      queue: `queue-${i}`,
      revision: 1,
      action: "drop",
    }),
  },
  batches: {
    pool: "batches",
    isShared: true,
    add: (tenant, i) => ({
      kind: "createBatch",
      tenant,
      id: `batch-${i}`,
      retentionMs: 0,
      closeWithinMs: 86_400_000,
      onSuccess: null,
      onFinish: null,
    }),
  },
  "queue settings": {
    pool: "queues",
    isShared: true,
    add: (tenant, i) => ({
      kind: "setQueue",
      tenant,
      queue: `queue-${i}`,
      settings: { keyWeights: ["large=2", "small=1"] },
    }),
    remove: (tenant, i) => ({ kind: "setQueue", tenant, queue: `queue-${i}`, settings: null }),
  },
  "closed queues": {
    pool: "queues",
    isShared: true,
    add: (tenant, i) => ({
      kind: "closeQueue",
      tenant,
      queue: `${i}`.padEnd(128, "q"),
      closed: true,
    }),
    remove: (tenant, i) => ({
      kind: "closeQueue",
      tenant,
      queue: `${i}`.padEnd(128, "q"),
      closed: false,
    }),
  },
  limits: {
    pool: "limits",
    isShared: true,
    add: (tenant, i) => ({
      kind: "setLimit",
      tenant,
      name: `limit-${i}`,
      settings: { concurrency: 1 },
    }),
    remove: (tenant, i) => ({ kind: "setLimit", tenant, name: `limit-${i}`, settings: null }),
  },
  "key overrides": {
    pool: "limits",
    isShared: true,
    prepare: (tenant) => ({
      kind: "setLimit",
      tenant,
      name: "api",
      settings: { perKey: { concurrency: 1 } },
    }),
    add: (tenant, i) => ({
      kind: "setLimitKey",
      tenant,
      name: "api",
      key: `key-${i}`,
      rule: { concurrency: 2 },
      forMs: 0,
    }),
    remove: (tenant, i) => ({
      kind: "setLimitKey",
      tenant,
      name: "api",
      key: `key-${i}`,
      rule: null,
      forMs: 0,
    }),
  },
  notifications: {
    pool: "notifications",
    add: (tenant, i) => ({
      kind: "notify",
      tenant,
      election: `election-${i >> 9}`,
      channel: "c",
      id: `notice-${i}`,
      payload: `${i}`.padEnd(1_000, "€"),
      isEphemeral: false,
    }),
  },
  elections: {
    pool: "elections",
    add: (tenant, i) => ({
      kind: "campaign",
      tenant,
      bids: [bidOf(`election-${i}`, `candidate-${i}`)],
    }),
    remove: (tenant, i) => ({
      kind: "resign",
      tenant,
      candidacies: [{ election: `election-${i}`, candidate: `candidate-${i}` }],
    }),
  },
  candidates: {
    pool: "elections",
    add: (tenant, i) => ({
      kind: "campaign",
      tenant,
      bids: [{ ...bidOf(`election-${i >> 9}`, `candidate-${i}`), value: `${i}`.padEnd(500, "v") }],
    }),
    remove: (tenant, i) => ({
      kind: "resign",
      tenant,
      candidacies: [{ election: `election-${i >> 9}`, candidate: `candidate-${i}` }],
    }),
  },
  groups: {
    pool: "ownership",
    add: (tenant, i) => ({
      kind: "renewOwners",
      tenant,
      heartbeats: [heartbeatOf(`group-${i}`, `member-${i}`)],
    }),
    remove: (tenant, i) => ({
      kind: "leaveGroup",
      tenant,
      memberships: [{ group: `group-${i}`, member: `member-${i}` }],
    }),
  },
  resources: {
    pool: "ownership",
    add: (tenant, i) => ({
      kind: "editResources",
      tenant,
      group: `group-${i >> 4}`,
      action: "add",
      resources: resourcesOf(i),
    }),
    remove: (tenant, i) => ({
      kind: "editResources",
      tenant,
      group: `group-${i >> 4}`,
      action: "remove",
      resources: resourcesOf(i),
    }),
  },
  subscriptions: {
    pool: "subscriptions",
    add: (tenant, i) => ({
      kind: "subscribe",
      tenant,
      id: `subscription-${i}`,
      ttlMs: 3_600_000,
      terms: { ...terms, queues: [`queue-${i}`] },
    }),
    remove: (tenant, i) => ({
      kind: "subscribe",
      tenant,
      id: `subscription-${i}`,
      ttlMs: 0,
      terms: null,
    }),
  },
} as const satisfies Record<string, PoolObject>;
