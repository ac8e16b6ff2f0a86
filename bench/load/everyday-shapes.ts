/** The tasks that applications create, and the messages of the everyday benchmark's load generator. */
import type { Target } from "./protocol.ts";

export interface Shape {
  readonly title: string;
  /** Measured tasks per phase. With 0, producers and worker run together for a given time. */
  readonly tasks: number;
  /** The approximate size of the JSON payload. */
  readonly payloadBytes: number;
  /** What makes a repeated create harmless: a random idempotency key, or a random unique key. */
  readonly identity?: "idempotency" | "unique" | "unique over HTTP";
  /** The number of distinct fairness keys, queues and priorities. */
  readonly keys?: number;
  readonly queues?: number;
  readonly priorities?: number;
  /** The approximate size of the handler's result. */
  readonly resultBytes?: number;
  /** Tasks per message of a client without the SDK (protobuf-client.ts). */
  readonly batch?: number;
  /** Jobs per call of BullMQ's `addBulk`. */
  readonly bulk?: number;
}

export const shapes = {
  plain: { title: "plain", tasks: 120_000, payloadBytes: 0 },
  keyed: { title: "idempotency key", tasks: 60_000, payloadBytes: 0, identity: "idempotency" },
  mixed: {
    title: "idempotency key, 1 KB, 10 queues, 3 priorities, result",
    tasks: 40_000,
    payloadBytes: 1000,
    identity: "idempotency",
    queues: 10,
    priorities: 3,
    resultBytes: 150,
  },
  /** `mixed` without keys, in one queue and priority, so that its tasks share blocks. */
  unkeyed: { title: "1 KB, result", tasks: 40_000, payloadBytes: 1000, resultBytes: 150 },
  fair: { title: "5,000 fairness keys", tasks: 40_000, payloadBytes: 0, keys: 5000 },
  unique: { title: "unique", tasks: 20_000, payloadBytes: 0, identity: "unique" },
  "unique-http": {
    title: "unique, HTTP client",
    tasks: 20_000,
    payloadBytes: 0,
    identity: "unique over HTTP",
  },
  large: { title: "64 KB", tasks: 4000, payloadBytes: 64_000 },
  sustained: {
    title: "idempotency key, 1 KB, result",
    tasks: 0,
    payloadBytes: 1000,
    identity: "idempotency",
    resultBytes: 150,
  },
  "sustained-unkeyed": { title: "1 KB, result", tasks: 0, payloadBytes: 1000, resultBytes: 150 },
  protobuf: { title: "batches of 128 without the SDK", tasks: 0, payloadBytes: 0, batch: 128 },
} as const satisfies Record<string, Shape>;

export type EverydayTarget =
  | {
      readonly system: "quorumq";
      readonly node: Target;
    }
  | { readonly system: "bullmq" | "rabbitmq"; readonly port: number }
  | { readonly system: "bullmq on quorumq"; readonly node: Target }
  | { readonly system: "bullmq on postgres"; readonly url: string };

export interface EverydayPlan {
  readonly target: EverydayTarget;
  readonly shape: Shape;
  /** If positive, producers and worker run together for this long, instead of one after the other. */
  readonly seconds: number;
  /** How long finished tasks are kept. Without it, BullMQ keeps all of them. */
  readonly retentionSeconds?: number;
}

/** The start of a measured period, or its end with the tasks done in it. */
export type EverydayEvent =
  | { readonly kind: "start" }
  | {
      readonly kind: "end";
      readonly phase: "add" | "work" | "cycle";
      readonly tasks: number;
      readonly ms: number;
      /** Of the creates in this period. */
      readonly p99Ms: number;
    };
