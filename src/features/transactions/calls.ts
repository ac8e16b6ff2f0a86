/** What the HTTP routes of single-shard queues have in common. */
import { apiField } from "../../api/schemas/common.ts";
import { type HttpCall, routeFactory } from "../../edge/http/route.ts";
import type { TransactionService } from "./service.ts";

export type QueueCall<Body = unknown, Parameter extends string = never> = HttpCall<
  TransactionService,
  Body,
  Parameter
>;

/** Declares a route under `/queues/:queue`. */
export const queueRoute = routeFactory<TransactionService>(
  {
    name: "transactions",
    description: "Transactions, ordered lists, values and the event log of single-shard queues",
  },
  { queue: apiField.queue("Name of the queue") },
);

/** The rights of a route that producers, workers and admins may call. */
export const anyQueueUser = {
  role: "any",
  anyOf: { roles: ["producer", "worker", "admin"] },
} as const;
