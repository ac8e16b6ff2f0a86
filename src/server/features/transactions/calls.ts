/** What the HTTP routes of single-shard queues have in common. */
import { apiField } from "../../../common/api/schemas/common.ts";
import type { Identity } from "../../auth/authenticator.ts";
import { identityAs } from "../../edge/http/authorize.ts";
import { requestedQueue } from "../../edge/http/fields.ts";
import { type HttpCall, routeFactory } from "../../edge/http/route.ts";
import type { TransactionService } from "./service.ts";
import type { QueueName } from "./single-shard.ts";

export type QueueCall<Body = unknown, Parameter extends string = never> = HttpCall<
  TransactionService,
  Body,
  Parameter
>;

/** Declares a route under `/queues/:queue`. */
export const queueRoute = routeFactory<TransactionService>(
  {
    name: "transactions",
    description:
      "Ordered lists of single-shard queues. Their transactions, values, ranks and event log are experimental",
  },
  { queue: apiField.queue("Name of the queue") },
);

/** The rights of a route that producers, workers and admins may call. */
export const anyQueueUser = {
  role: "any",
  anyOf: { roles: ["producer", "worker", "admin"] },
} as const;

export type QueueRole = (typeof anyQueueUser.anyOf.roles)[number];

/** Returns the caller's identity in a role; null if the token does not have the role for the queue. */
export function identityIn(call: QueueCall, role: QueueRole, queue: string): Identity | null {
  const identity = identityAs(call, role);
  return identity && (identity.queues === null || identity.mayUse(queue)) ? identity : null;
}

export function nameOf(call: QueueCall): QueueName {
  return { tenant: call.tenant, queue: requestedQueue(call) };
}
