/** The deprecated HTTP client's calls for one cluster, as aliases of the namespaces. */

import type { LimitRule } from "../../base/limit-rules.ts";
import type { QueueSettings } from "../../base/task/queue-settings.ts";
import { applyChange, checkList, checkOptions } from "../check-options.ts";
import { invalidArgument, TaskWaits } from "../errors.ts";
import type { Api } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { NodeOptions } from "../http/types/cluster.ts";
import type { CallOptions, TimeRangeInput } from "../http/types/common.ts";
import type { ResourceAction } from "../http/types/ownership.ts";
import type { ActionOptions } from "../http/types/queues.ts";
import type * as Schedules from "../http/types/schedules.ts";
import { createClusterCalls } from "../namespaces/cluster.ts";
import { createElectionAdmin } from "../namespaces/elections.ts";
import { createGroupAdmin } from "../namespaces/groups.ts";
import { createLimitCalls, type LimitCalls } from "../namespaces/limits.ts";
import { createQueueCalls } from "../namespaces/queues.ts";
import {
  createScheduleCalls,
  type ScheduleCalls,
  scheduleOptionNames,
} from "../namespaces/schedules.ts";
import { createTaskAccess } from "../namespaces/task-access.ts";
import { createTaskSearch } from "../namespaces/tasks.ts";
import { createWebhookCalls } from "../namespaces/webhooks.ts";
import { createWorkerCalls } from "../namespaces/workers.ts";
import {
  createWorkflowCalls,
  createWorkflowRecord,
  type WorkflowTasks,
} from "../namespaces/workflows.ts";
import { memberOptionNames } from "../producer/create-input.ts";
import type { AnyTasks } from "../task-map.ts";
import type { TaskOutcomes } from "../worker/worker-task.ts";
import { type OldTaskOptions, withCurrentNames, withCurrentTaskNames } from "./fields.ts";
import type * as Old from "./http-types.ts";
import { type OldRecord, toOld } from "./records.ts";
import { returningOld } from "./task-calls.ts";

type Names = Readonly<Record<string, string>>;
type NoNames = Record<never, never>;

/** Returns the old pair of calls for a list: one for a page, and one for all items. */
function oldList<
  const Key extends string,
  Args extends unknown[],
  Item,
  const More extends Names = NoNames,
>(key: Key, list: (...args: Args) => Listing<Item>, more?: More) {
  type OldPage = Readonly<Record<Key, readonly OldRecord<Item, More>[]>> & {
    readonly cursor: string | undefined;
  };
  async function page(...args: Args) {
    const { items, cursor } = await list(...args);
    return { [key]: toOld(items, more), cursor } as OldPage;
  }
  async function* all(...args: Args): AsyncIterable<OldRecord<Item, More>> {
    for await (const item of list(...args)) yield toOld(item, more);
  }
  return [page, all] as const;
}

function renaming<Args extends unknown[], Value, const More extends Names>(
  call: (...args: Args) => Promise<Value>,
  more: More,
) {
  return async (...args: Args) => toOld(await call(...args), more);
}

const settingNames = { webhookStates: "webhookEnds" } as const;
type OldSettings = QueueSettings & OldRecord<QueueSettings, typeof settingNames>;

export function oldQueueCalls(api: Api) {
  const queues = createQueueCalls(api);
  const search = createTaskSearch(api);
  const [listTasks, allTasks] = oldList("tasks", search.list);
  const [listQueues, allQueues] = oldList("queues", queues.list);
  const [listBlockedKeys, allBlockedKeys] = oldList("keys", queues.listBlockedKeys, {
    fairnessKey: "key",
  });
  const current = (settings: OldSettings) =>
    withCurrentNames(settings, { webhookEnds: "webhookStates" });
  const set = (queue: string, settings: OldSettings, options?: CallOptions) =>
    queues.set(queue, current(settings), options);
  const update = (
    queue: string,
    change: (now: OldSettings) => OldSettings,
    options?: CallOptions,
  ) =>
    queues.update(
      queue,
      async (now) => current(await applyChange(change, toOld(now, settingNames))),
      options,
    );
  return {
    listTasks,
    allTasks,
    listQueues,
    allQueues,
    listBlockedKeys,
    allBlockedKeys,
    cleanup: search.cleanup,
    queue: returningOld(queues.get),
    skipBlockingTask: queues.skip,
    redrive: returningOld(queues.redrive),
    replay: async (queue: string, range: TimeRangeInput, options?: Omit<ActionOptions, "ids">) =>
      toOld(await queues.replay(queue, { ...options, ...range })),
    purge: queues.purge,
    queueSettings: renaming(queues.getSettings, settingNames),
    setQueue: renaming(set, settingNames),
    updateQueue: renaming(update, settingNames),
    pause: queues.pause,
    resume: queues.resume,
    closeQueue: (queue: string | null, options?: CallOptions) =>
      queue === null ? queues.closeAll(options) : queues.close(queue, options),
    openQueue: (queue: string | null, options?: CallOptions) =>
      queue === null ? queues.openAll(options) : queues.open(queue, options),
  };
}

/** Programs may edit a record and send it back, so these fields are dropped. */
const readOnlyScheduleFields = [
  "name",
  "queue",
  "payload",
  "state",
  "blockedReason",
  "nextAt",
  "runsMade",
  "waitingRuns",
  "lastRuns",
  "inheritsMaxAttempts",
];

export function oldScheduleCalls(api: Api) {
  const schedules = createScheduleCalls(api);
  const [listSchedules, allSchedules] = oldList("schedules", schedules.list);
  type PreviewOptions = Omit<Parameters<ScheduleCalls["preview"]>[0], keyof Schedules.ScheduleRule>;
  return {
    async setSchedule(
      name: string,
      queue: string,
      payload: unknown,
      given: Schedules.ScheduleOptions & OldTaskOptions,
    ) {
      const all = Object.entries(withCurrentTaskNames(given ?? {}));
      const own = all.filter(([field]) => !readOnlyScheduleFields.includes(field));
      const [task, rule] = [true, false].map((isOfTask) =>
        Object.fromEntries(own.filter(([field]) => memberOptionNames.includes(field) === isOfTask)),
      );
      checkOptions(Object.fromEntries(own), oldScheduleNames);
      return toOld(await schedules.set(name, { ...task, queue, payload }, rule ?? {}));
    },
    schedule: returningOld(schedules.get),
    listSchedules,
    allSchedules,
    previewSchedule: (rule: Schedules.ScheduleRule, options?: PreviewOptions) =>
      schedules.preview({ ...rule, ...options }),
    runSchedule: returningOld(schedules.run),
    pauseSchedule: returningOld(schedules.pause),
    resumeSchedule: returningOld(schedules.resume),
    deleteSchedule: schedules.delete,
    backfillSchedule: async (
      name: string,
      range: TimeRangeInput,
      options?: Schedules.RequestRunOptions,
    ) => toOld(await schedules.backfill(name, { ...options, ...range })),
  };
}

const oldScheduleNames = new Set([
  ...scheduleOptionNames,
  ...memberOptionNames,
  "timeoutMs",
  "signal",
]);

function tasksByName(items: readonly Old.WorkflowItem[]): WorkflowTasks {
  checkList("tasks", items);
  const tasks = new Map<string, unknown>();
  for (const { name, ...task } of items) {
    if (typeof name !== "string") throw invalidArgument("tasks: each task needs a name");
    if (tasks.has(name)) throw invalidArgument(`tasks: the name ${name} occurs twice`);
    tasks.set(name, withCurrentTaskNames(task));
  }
  return Object.fromEntries(tasks) as WorkflowTasks;
}

export function oldWorkflowCalls(api: Api) {
  const workflows = createWorkflowCalls(api, {
    tasks: createTaskAccess(api),
    calls: api.calls,
    timers: api.http.effects.timers,
  });
  const keyed = { id: "key" } as const;
  const [listWorkflows, allWorkflows] = oldList("workflows", workflows.list, keyed);
  return {
    async createWorkflow<Tasks extends object = AnyTasks>(
      items: readonly Old.WorkflowItem<Tasks>[],
      options?: Old.WorkflowOptions,
    ) {
      const own = withCurrentNames(options ?? {}, { key: "id", keepSeconds: "retentionSeconds" });
      const { timeoutMs, signal, ...fields } = own;
      const workflow = { ...fields, tasks: tasksByName(items) };
      return toOld(await createWorkflowRecord(api, workflow, { timeoutMs, signal }), keyed);
    },
    workflow: renaming(workflows.get, keyed),
    listWorkflows,
    allWorkflows,
    addWorkflowTasks: async <Tasks extends object = AnyTasks>(
      key: string,
      items: readonly Old.WorkflowItem<Tasks>[],
      options?: CallOptions,
    ) => workflows.addTasks(key, tasksByName(items), options),
    async waitForTasks<Tasks extends object = AnyTasks>(
      { id: taskId, leaseToken, workflow, workflowId = workflow, results }: Old.WaitingTask,
      items: readonly Old.WorkflowItem<Tasks>[],
      options?: CallOptions,
    ) {
      const tasks = tasksByName(items);
      if (Object.keys(tasks).every((name) => results[name] !== undefined)) {
        const own = Object.entries(results).filter(([name]) => Object.hasOwn(tasks, name));
        return Object.fromEntries(own) as OldRecord<TaskOutcomes>;
      }
      if (workflowId === undefined) throw invalidArgument("the task does not belong to a workflow");
      await workflows.addTasks(workflowId, tasks, { ...options, taskId, leaseToken });
      throw new TaskWaits();
    },
    cancelWorkflow: renaming(workflows.cancel, keyed),
    redriveWorkflow: renaming(workflows.redrive, keyed),
  };
}

export function oldLimitCalls(api: Api) {
  const limits = createLimitCalls(api);
  const names = { fairnessKey: "key", expiresAt: "until" } as const;
  const [listLimits, allLimits] = oldList("limits", limits.list, names);
  type KeyOptions = CallOptions & Pick<Parameters<LimitCalls["setKey"]>[2], "forSeconds">;
  const setKey = (name: string, key: string, rule: LimitRule, options?: KeyOptions) => {
    const { forSeconds, ...call } = options ?? {};
    return limits.setKey(
      name,
      key,
      forSeconds === undefined ? rule : { ...rule, forSeconds },
      call,
    );
  };
  return {
    setLimit: renaming(limits.set, names),
    updateLimit: renaming(limits.update, names),
    limit: renaming(limits.get, names),
    listLimits,
    allLimits,
    deleteLimit: limits.delete,
    setLimitKey: renaming(setKey, names),
    limitKey: renaming(limits.getKey, names),
    resetLimitKey: renaming(limits.resetKey, names),
  };
}

export function oldClusterCalls(api: Api) {
  const cluster = createClusterCalls(api);
  const webhooks = createWebhookCalls(api);
  const { subscribe, renewSubscription, unsubscribe } = createWorkerCalls(api);
  const { addMember, updateMember, removeMember, transferLeader, repairClock, startCompaction } =
    cluster;
  type OldNodeOptions = NodeOptions & { readonly endpoint?: string | undefined };
  const current = (options?: OldNodeOptions) =>
    withCurrentNames(options ?? {}, { endpoint: "url" });
  return {
    subscribe,
    renewSubscription,
    unsubscribe,
    addMember,
    updateMember,
    removeMember,
    transferLeader,
    repairClock,
    startCompaction,
    webhookSecret: webhooks.getSecret,
    rotateWebhookSecret: webhooks.rotateSecret,
    raftStatus: cluster.getRaftStatus,
    clusterNodes: cluster.getNodes,
    compaction: cluster.getCompaction,
    health: async (options?: OldNodeOptions) =>
      toOld(await cluster.getHealth(current(options)), { warnings: "findings" }),
    ready: async (options?: OldNodeOptions) => cluster.getReadiness(current(options)),
  };
}

export function oldCoordinationCalls(api: Api) {
  const elections = createElectionAdmin(api);
  const groups = createGroupAdmin(api);
  return {
    listElections: oldList("elections", elections.list)[0],
    election: returningOld(elections.get),
    async *watchElection(name: string, options?: CallOptions) {
      for await (const election of elections.watch(name, options)) yield toOld(election);
    },
    notifyHolder: elections.notify,
    deadNotices: async (name: string, options?: CallOptions) =>
      (await elections.listNotifications(name, { ...options, dead: true })).items,
    redriveNotices: elections.redriveNotifications,
    settleNotices: elections.settleNotifications,
    depose: elections.depose,
    listGroups: oldList("groups", groups.list)[0],
    group: groups.get,
    async editResources(
      group: string,
      action: ResourceAction,
      resources: readonly string[],
      options?: CallOptions,
    ) {
      const edit = groups[`${action}Resources`];
      if (edit === undefined) throw invalidArgument("action: must be add, remove, pause or resume");
      return edit(group, resources, options);
    },
    releaseResources: groups.releaseResources,
  };
}
