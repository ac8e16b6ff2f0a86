/** A fake Admin that records every call and returns what the test configures. */
import type { QueueSettings } from "../../../../../../src/common/base/task/queue-settings.ts";
import type {
  Admin,
  ClusterNodesView,
  ListQuery,
  QueueView,
  QueueViewPage,
  RaftStatusView,
  RetryOutcome,
  RetrySelection,
  TaskSelection,
  TaskViewPage,
} from "../../../../../../src/server/router/admin/admin.ts";

export class FakeAdmin implements Admin {
  /** Name and arguments of each call, ids as hex. */
  readonly calls: unknown[][] = [];
  stubList: (query: ListQuery) => Promise<TaskViewPage> = () =>
    Promise.resolve({ tasks: [], next: null });
  stubQueues: () => QueueViewPage = () => ({ queues: [], next: null });
  /** The result of retry, purge and cleanup. */
  stubAction: (signal: AbortSignal) => Promise<number> = () => Promise.resolve(3);
  stubOthers: RetryOutcome["others"] = [];
  stubRaft: RaftStatusView = { enabled: false, groups: [] };
  stubNodes: ClusterNodesView = { nodes: [], leader: "" };

  list(tenant: string, query: ListQuery): Promise<TaskViewPage> {
    this.calls.push(["list", tenant, { ...query, after: query.after?.toString("hex") ?? null }]);
    return this.stubList(query);
  }

  runAsList: Admin["runAsList"] = (_tenant, scan) => scan();

  leasesOf = async () => [];

  errorGroups = async () => ({ groups: [], isExact: true });

  queues(tenant: string, page: { readonly after: string; readonly limit: number }) {
    this.calls.push(["queues", tenant, page]);
    return Promise.resolve(this.stubQueues());
  }

  queue(tenant: string, queue: string): Promise<QueueView> {
    this.calls.push(["queue", tenant, queue]);
    return Promise.resolve(queueView(queue));
  }

  async retry(tenant: string, queue: string, choice: RetrySelection): Promise<RetryOutcome> {
    const { states } = choice;
    this.calls.push(["retry", tenant, queue, { ...shown(choice), ...(states && { states }) }]);
    return { count: await this.stubAction(choice.signal), rejected: 0, others: this.stubOthers };
  }

  purge(tenant: string, queue: string, choice: TaskSelection): Promise<number> {
    this.calls.push(["purge", tenant, queue, { ...shown(choice), states: choice.states }]);
    return this.stubAction(choice.signal);
  }

  pause(tenant: string, queue: string, paused: boolean): Promise<boolean> {
    this.calls.push(["pause", tenant, queue, paused]);
    return Promise.resolve(paused);
  }

  close(tenant: string, queue: string | null, closed: boolean): Promise<void> {
    this.calls.push(["close", tenant, queue, closed]);
    return Promise.resolve();
  }

  queueSettings(tenant: string, queue: string): Promise<QueueSettings> {
    this.calls.push(["queueSettings", tenant, queue]);
    return Promise.resolve({ maxAttempts: 7 });
  }

  missingLimits = async (): Promise<readonly string[]> => [];

  setQueue(tenant: string, queue: string, settings: QueueSettings): Promise<void> {
    this.calls.push(["setQueue", tenant, queue, settings]);
    return Promise.resolve();
  }

  checkQueue(): Promise<void> {
    return Promise.resolve();
  }

  cleanup(
    tenant: string,
    choice: { readonly beforeMs: number; readonly limit: number; readonly signal: AbortSignal },
  ): Promise<number> {
    const { beforeMs, limit } = choice;
    this.calls.push(["cleanup", tenant, { beforeMs, limit }]);
    return this.stubAction(choice.signal);
  }

  async compaction(start: boolean) {
    return { isRunning: start, diskBytes: 0 };
  }

  raftStatus(): RaftStatusView {
    return this.stubRaft;
  }

  clusterNodes(): ClusterNodesView {
    return this.stubNodes;
  }
}

function shown({ ids, limit }: TaskSelection) {
  return { ids: ids?.map((id) => id.toString("hex")) ?? null, limit };
}

export function queueView(queue: string, more: Partial<QueueView> = {}): QueueView {
  return {
    queue,
    ready: 1,
    delayed: 2,
    waiting: 5,
    leased: 3,
    deadLetters: 4,
    paused: false,
    closed: false,
    oldestReadyAgeMs: 5,
    createdPerSecond: 0.5,
    settledPerSecond: 0.25,
    completed: 6,
    failed: 7,
    canceled: 0,
    completedPerSecond: 0.25,
    failedPerSecond: 0,
    ...more,
  };
}
