/** The interfaces of the client. */

import type { LeaderElector, LeaderElectorOptions } from "./coordination/leader-elector.ts";
import type { Owner, OwnerOptions } from "./coordination/owner.ts";
import type { Emits } from "./emitter.ts";
import type { ConnectionEvents } from "./events.ts";
import type { HttpClientOptions } from "./http/types/client.ts";
import type { ClusterCalls } from "./namespaces/cluster.ts";
import type { ElectionAdmin } from "./namespaces/elections.ts";
import type { GroupAdmin } from "./namespaces/groups.ts";
import type { LimitCalls } from "./namespaces/limits.ts";
import type { QueueCalls } from "./namespaces/queues.ts";
import type { ScheduleCalls } from "./namespaces/schedules.ts";
import type { TaskAccess } from "./namespaces/task-access.ts";
import type { TaskCalls } from "./namespaces/tasks.ts";
import type { WebhookCalls } from "./namespaces/webhooks.ts";
import type { LeaseCalls, WorkerCalls } from "./namespaces/workers.ts";
import type { WorkflowCalls } from "./namespaces/workflows.ts";
import type { TaskCreation } from "./tasks/enqueue.ts";
import type { ClientWorkerOptions } from "./worker/client-worker.ts";
import type { Worker } from "./worker/options.ts";

/** `client.elections` */
export interface ElectionCalls extends ElectionAdmin {
  /**
   * Creates a candidate for an election. Closing the client stops it.
   * @throws QuorumQError invalid_argument
   */
  createLeaderElector(options: Omit<LeaderElectorOptions, keyof HttpClientOptions>): LeaderElector;
}

/** `client.groups` */
export interface GroupCalls extends GroupAdmin {
  /**
   * Creates a member of a group that divides its resources evenly. Closing the client stops it.
   * @throws QuorumQError invalid_argument
   */
  createOwner(options: Omit<OwnerOptions, keyof HttpClientOptions>): Owner;
}

/** What the clients for one cluster and for several have in common. */
export interface ClientLifecycle extends Emits<ConnectionEvents>, AsyncDisposable {
  /** Creates a worker. Call its `start`. @throws QuorumQError invalid_argument */
  createWorker(options: ClientWorkerOptions): Worker;
  /**
   * Stops the client's workers, electors and owners, and waits for the calls in flight. Waits for
   * results and event streams then fail with `closed`, as do later calls. An idle client does not
   * keep the process alive, so a script need not close it.
   */
  close(): Promise<void>;
}

/** A client for one cluster. Its events report on the gRPC connection through which it enqueues. */
export interface Client extends ClientLifecycle {
  readonly tasks: TaskCalls;
  readonly queues: QueueCalls;
  readonly schedules: ScheduleCalls;
  readonly workflows: WorkflowCalls;
  readonly limits: LimitCalls;
  readonly webhooks: WebhookCalls;
  readonly elections: ElectionCalls;
  readonly groups: GroupCalls;
  readonly workers: WorkerCalls;
  readonly cluster: ClusterCalls;
}

/**
 * A client for several independent clusters. New tasks are spread across them, calls for one task
 * find its cluster, and claims draw from all of them. Everything else belongs to a single cluster.
 */
export interface MultiClusterClient extends ClientLifecycle {
  readonly tasks: TaskCreation & TaskAccess;
  readonly workers: LeaseCalls;
  /**
   * The client of each cluster, by name.
   * @example for (const one of client.clusters.values()) await one.queues.pause("mail");
   */
  readonly clusters: ReadonlyMap<string, Client>;
}
