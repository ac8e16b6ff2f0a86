/**
 * The right that a token needs to name something in a request, in addition to the role of the route
 * or stream. Both edges enforce this table (server/edge/http/authorize.ts, server/edge/grpc/field-rights.ts).
 */

import { backfillKeyPrefix, restoredKeyPrefix } from "../../common/base/task/id.ts";
import type { Reference } from "../../common/base/task/references.ts";
import type { Identity } from "./authenticator.ts";

/** A right that depends only on the token and the value. */
export interface ValueRight {
  allows(identity: Identity, value: string): boolean;
  /** Returns the error message. Without a value, the message fits all values. */
  denial(value?: string): string;
}

/**
 * The other rights depend on the queues of a stored object:
 * - `lookup`: the edge reads the object before the handler runs.
 * - `operation`: the operation is given the token's queues and checks the object itself, because
 *   a read would be too slow or would not be atomic with the change.
 */
export type Right = ValueRight | "lookup" | "operation" | "none";

const queueRight: ValueRight = {
  allows: (identity, value) => identity.queues === null || identity.mayUse(nameIn(value)),
  denial: (value) => `the token does not allow ${value ? `queue ${nameIn(value)}` : "this queue"}`,
};

const webhookRoles = ["producer", "publisher", "admin"] as const;

export const rights = {
  nothing: "none",
  queue: queueRight,
  managedQueue: queueRight,
  // The queues of a limit compete for its permits, and any queue can join it later.
  limit: {
    allows: ({ queues }) => queues === null,
    denial: () => "limits need a token for all queues",
  },
  coordination: {
    allows: (identity, name) => identity.mayUse(name),
    denial: (name = "") => `the token does not allow the name ${name}`,
  },
  idempotencyKey: {
    allows(identity, key) {
      // It can name the id of any tenant's task.
      if (key.startsWith(restoredKeyPrefix)) return identity.hasRole("operator");
      // A task with such a key would take the place of a run of any queue's schedule.
      return identity.queues === null || !key.startsWith(backfillKeyPrefix);
    },
    denial: () =>
      `keys that start with ${backfillKeyPrefix} need a token for all queues, and those with ${restoredKeyPrefix} the role operator`,
  },
  webhook: {
    allows: (identity) => webhookRoles.some((role) => identity.hasRole(role)),
    denial: () => "a webhook needs the role producer or admin",
  },
  callback: {
    allows: (identity) => identity.can("codeq:subscribe"),
    denial: () => "the token has no scope codeq:subscribe",
  },
  node: {
    allows: (identity) => identity.hasRole("operator"),
    denial: () => "the token has no role operator",
  },
  task: "lookup",
  schedule: "lookup",
  workflow: "lookup",
  batch: "lookup",
  // server/router/owner-access.ts
  batchMember: "operation",
  // engine/queue/allowed-queues.ts
  subscription: "operation",
  // server/router/settle-guard.ts
  leasedTask: "operation",
  // Each command names a queue, and skips the tasks of other queues.
  selectedTask: "operation",
  // server/features/workflows/access.ts
  workflowTask: "operation",
  // An existing object that the token may not see causes a conflict, and is not returned.
  newId: "operation",
} as const satisfies Readonly<Record<Reference, Right>>;

function nameIn(value: string): string {
  const end = value.indexOf("=");
  return end < 0 ? value : value.slice(0, end);
}
