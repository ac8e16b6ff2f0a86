/** The interfaces of the client and of its handlers, which refer to each other. */

import type { LeaderElector, LeaderElectorOptions } from "./coordination/leader-elector.ts";
import type { Owner, OwnerOptions } from "./coordination/owner.ts";
import type { Emits } from "./emitter.ts";
import type { ConnectionEvents } from "./events.ts";
import type { HttpClientOptions } from "./http/types/client.ts";
import type { BatchCalls } from "./namespaces/batches.ts";
import type { ClusterCalls } from "./namespaces/cluster.ts";
import type { DefinitionCalls } from "./namespaces/definitions.ts";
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
import type { Database } from "./outbox/drivers.ts";
import type { Outbox } from "./outbox/outbox.ts";
import type { StepCalls } from "./steps/api.ts";
import type {
  NoDependencies,
  SignalSchemas,
  TaskDefinition,
  WithDurations,
} from "./tasks/definition.ts";
import type { TaskCreation } from "./tasks/enqueue.ts";
import type { Worker, WorkerOptions } from "./worker/options.ts";
import type { TaskContext, WorkerTask } from "./worker/worker-task.ts";

/**
 * The second argument of a handler.
 * @typeParam Results - the results of the tasks in the definition's `after`
 */
export interface HandlerContext<
  Results = NoDependencies,
  Signals extends SignalSchemas = SignalSchemas,
> extends TaskContext,
    Pick<WorkerTask, "progress" | "log"> {
  /** The task that is being processed. */
  readonly task: WorkerTask;
  /** The results of the tasks in the definition's `after`, parsed by their schemas. */
  readonly results: Results;
  /** Stores the handler's progress with the task, and waits for times, signals and child tasks. */
  readonly step: StepCalls<Signals>;
  /** The client of the task's cluster, for enqueueing further tasks. A sandbox has none. */
  readonly client: Client;
}

/** The options of a worker besides its tasks. */
export interface WorkerSettings extends WithDurations<Omit<WorkerOptions, "queues" | "handler">> {
  /**
   * A pool of a PostgreSQL database. The worker then also runs a relay, which creates the tasks that were
   * enqueued with `tx`, in any queue. Its token needs the role `producer`, and `onError` gets its errors.
   */
  readonly outbox?: Database | undefined;
}

/** The options of a worker for task definitions. */
export interface TypedWorkerOptions extends WorkerSettings {
  /** The definitions whose tasks the worker processes. Each needs a handler and its own name. */
  readonly tasks: readonly TaskDefinition[];
  readonly queues?: undefined;
  readonly handler?: undefined;
}

/** The options of a worker with one handler for all its queues, which validates nothing. */
export interface UntypedWorkerOptions extends WorkerSettings {
  /** The queues to claim from. Defaults to all that the token allows. */
  readonly queues?: readonly string[] | undefined;
  /** Processes one task and returns its result. `task.json()` parses the payload. */
  readonly handler: (task: WorkerTask, context: Omit<HandlerContext, "results">) => unknown;
  readonly tasks?: undefined;
}

export type ClientWorkerOptions = TypedWorkerOptions | UntypedWorkerOptions;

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
  readonly batches: BatchCalls;
  readonly limits: LimitCalls;
  /** The definitions that workers have published. */
  readonly definitions: DefinitionCalls;
  readonly webhooks: WebhookCalls;
  readonly elections: ElectionCalls;
  readonly groups: GroupCalls;
  readonly workers: WorkerCalls;
  readonly cluster: ClusterCalls;
  /**
   * Returns the outbox of a PostgreSQL database, which holds the tasks that were enqueued with `tx`.
   * @param db - a pool
   * @throws QuorumQError invalid_argument
   */
  outbox(db: Database): Outbox;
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
