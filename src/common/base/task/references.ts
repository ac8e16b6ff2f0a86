/**
 * What a string in a request refers to. Every such field of the HTTP and gRPC APIs declares one of
 * these, and server/auth/rights.ts defines the right that each needs.
 */
export type Reference =
  /** Data, or a name that has a meaning only inside an object that another field names. */
  | "nothing"
  /** A queue, optionally followed by `=` and a filter. */
  | "queue"
  /** A queue, or `$webhook` for the tenant's webhook deliveries. */
  | "managedQueue"
  | "limit"
  /** An election or an ownership group. */
  | "coordination"
  | "idempotencyKey"
  /** A URL that receives the outcome of tasks. */
  | "webhook"
  /** A URL that is notified of ready tasks. */
  | "callback"
  /** The id or an address of a node. */
  | "node"
  /** Stored objects that belong to queues. */
  | "task"
  | "schedule"
  | "workflow"
  | "batch"
  | "subscription"
  /** The batch that a new task joins. */
  | "batchMember"
  /** A task whose lease is extended or settled. */
  | "leasedTask"
  /** A task that an action on many tasks selects. */
  | "selectedTask"
  /** A task of the workflow that another field names. */
  | "workflowTask"
  /** The key or id of a new object, in a namespace that all queues share. */
  | "newId";
