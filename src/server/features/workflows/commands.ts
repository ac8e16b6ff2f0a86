/**
 * Workflows are graphs of dependent tasks. All tasks of a workflow are stored in its shard and
 * created by one command. A task is released by the command that finishes its last predecessor
 * (advance.ts).
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { enumOf, field, optional, recordOf, structCodec } from "../../../common/base/codec.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { confinedToQueues } from "../../../engine/queue/allowed-queues.ts";
import { checkKeyCapacity } from "../../../engine/queue/commands/create.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import {
  changingHomeMessage,
  checkHomeShard,
  hasOrderedKey,
} from "../../../engine/queue/commands/task-homes.ts";
import { noFootprint } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type FollowUp,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";
import { fairnessKeysIn } from "../../../engine/queue/state/task-record.ts";
import { accessCodec, findDenial, type WorkflowAccess } from "./access.ts";
import { setDeadline, WorkflowAdvancer } from "./advance.ts";
import { createWorkflowTasks } from "./create-tasks.ts";
import { footprintOfCreation, footprintOfExtension, footprintOfRetry } from "./footprints.ts";
import { workflowGuard } from "./guard.ts";
import { checkWorkflows } from "./invariants.ts";
import { type NewWorkflowTask, newTasksCodec, resolveGraph } from "./new-tasks.ts";
import { createWorkflowOwners } from "./owners.ts";
import {
  deadlineBytes,
  deadlinePool,
  deadlinePrefix,
  decodeWorkflow,
  definitionPrefix,
  encodeProgress,
  encodeWorkflow,
  progressPrefix,
  Workflow,
  type WorkflowSettings,
  workflowId,
  workflowsOf,
} from "./state.ts";
import { loadWorkflow, prefetchWorkflow, prefetchWorkflowRows } from "./store.ts";

export interface CreateWorkflowCommand {
  readonly kind: "createWorkflow";
  readonly tenant: string;
  readonly key: string;
  readonly options: WorkflowSettings;
  readonly tasks: readonly NewWorkflowTask[];
}

/** Adds tasks to a workflow. Tasks whose names already exist are left unchanged. */
export interface ExtendWorkflowCommand {
  readonly kind: "extendWorkflow";
  readonly tenant: string;
  readonly key: string;
  readonly tasks: readonly NewWorkflowTask[];
  /** Absent if the caller is unrestricted. */
  readonly access?: WorkflowAccess;
}

/** The leader logs `expire` when the deadline has passed. */
export const workflowActions = ["cancel", "retry", "expire"] as const;

export interface ChangeWorkflowCommand {
  readonly kind: "changeWorkflow";
  readonly tenant: string;
  readonly key: string;
  readonly action: (typeof workflowActions)[number];
}

export interface WorkflowResult {
  readonly kind: "workflow";
  /** 0, or an error code number. */
  readonly code: number;
  /** The error message, or "". */
  readonly message: string;
  /** Whether a create found that the workflow already existed. */
  readonly isDuplicate: boolean;
}

const resultCodec = structCodec<WorkflowResult>("workflow", {
  code: field.u8,
  message: field.utf8,
  isDuplicate: field.bool,
});

const done = (isDuplicate = false): WorkflowResult => ({
  kind: "workflow",
  code: 0,
  message: "",
  isDuplicate,
});

function rejected(code: keyof typeof errorCodes | number, message: string): WorkflowResult {
  const number = typeof code === "number" ? code : errorCodes[code].number;
  return { kind: "workflow", code: number, message, isDuplicate: false };
}

const notFound = rejected("not_found", "no such workflow");

function alreadyOver({ state, ending }: Workflow): WorkflowResult {
  const text = ending === null ? `has finished: ${state}` : `is ending: ${ending}`;
  return rejected("already_settled", `the workflow ${text}`);
}

const stillEnding = rejected(
  "precondition_failed",
  "the workflow's tasks are running their cleanups: retry it when it has finished",
);

function saveDefinition(state: State, flow: Workflow): void {
  state.overlay.replace(definitionPrefix + flow.id, encodeWorkflow(flow));
  workflowsOf(state).keep(flow, state.slotsMax);
}

const createWorkflow: CommandType<CreateWorkflowCommand, WorkflowResult> = {
  ...structCodec<CreateWorkflowCommand>("createWorkflow", {
    tenant: field.latin1,
    key: field.latin1,
    options: recordOf({ withinMs: field.varint, keepMs: field.varint }),
    tasks: newTasksCodec,
  }),
  number: 58,
  admission: (_, { tenant, key, tasks }) => footprintOfCreation(workflowId(tenant, key), tasks),
  result: resultCodec,
  prefetch: (state, { tenant, key }) => prefetchWorkflowRows(state, workflowId(tenant, key)),
  growth(state, { tenant, key, options }) {
    const isNew =
      options.withinMs > 0 && !workflowsOf(state).deadlines.has(workflowId(tenant, key));
    return isNew ? { pool: deadlinePool, bytes: deadlineBytes(tenant, key) } : null;
  },
  apply(state, { tenant, key, options, tasks }) {
    if (loadWorkflow(state, workflowId(tenant, key))) return done(true);
    const edges = resolveGraph({ names: new Map(), edges: 0 }, tasks);
    if (typeof edges === "string") return rejected("invalid_argument", edges);
    const rejection = checkQueues(state, tenant, tasks);
    if (rejection) return rejection;
    const flow = new Workflow(tenant, key, options);
    createWorkflowTasks(state, flow, { tasks, edges });
    flow.createdMs = state.counters.timeMs;
    state.tally("workflow created");
    saveDefinition(state, flow);
    if (options.withinMs > 0) setDeadline(state, flow, flow.createdMs + options.withinMs);
    new WorkflowAdvancer(state, flow).advance("all");
    return done();
  },
};

/** Returns the error for the first task that its queue rejects, or null. */
function checkQueues(
  state: State,
  tenant: string,
  tasks: readonly NewWorkflowTask[],
): WorkflowResult | null {
  for (const { queue, priority, record } of tasks) {
    if (checkKeyCapacity(state, { records: record }) !== 0)
      return rejected("overloaded", "the shard has too many fairness keys");
    const [key = ""] = fairnessKeysIn(record);
    const task = { tenant, queue, key, records: record };
    if (hasOrderedKey(state, task) || checkHomeShard(state, task) !== 0)
      return rejected("no_leader", changingHomeMessage);
    const code = checkQueueAccepts(state, { tenant, queue, priority });
    if (code === 0) continue;
    return code === errorCodes.queue_closed.number
      ? rejected("queue_closed", `queue ${queue} takes no new tasks here`)
      : rejected("invalid_argument", `queue ${queue} takes no tasks of priority ${priority}`);
  }
  return null;
}

const extendWorkflow: CommandType<ExtendWorkflowCommand, WorkflowResult> = {
  ...structCodec<ExtendWorkflowCommand>("extendWorkflow", {
    tenant: field.latin1,
    key: field.latin1,
    tasks: newTasksCodec,
    access: optional(accessCodec),
  }),
  number: 59,
  admission: (_, { tenant, key, tasks }) => footprintOfExtension(workflowId(tenant, key), tasks),
  result: resultCodec,
  prefetch: (state, { tenant, key }) => prefetchWorkflow(state, workflowId(tenant, key)),
  apply(state, command) {
    const flow = loadWorkflow(state, workflowId(command.tenant, command.key));
    if (!flow) return notFound;
    return checkAccess(flow, command) ?? extend(state, flow, command);
  },
};

function checkAccess(
  { members, blocks }: Workflow,
  { access, tasks }: ExtendWorkflowCommand,
): WorkflowResult | null {
  if (!access) return null;
  const existing = new Map(
    members.map(({ name, blockIndex }) => [name, blocks[blockIndex]?.queue ?? ""]),
  );
  const denial = findDenial(access, { existing, tasks });
  return denial && rejected(denial.code, denial.message);
}

function extend(state: State, flow: Workflow, { tasks }: ExtendWorkflowCommand): WorkflowResult {
  const added = tasks.filter(({ name }) => !flow.byName.has(name));
  if (added.length === 0) return done();
  if (flow.state !== "active" || flow.ending !== null) return alreadyOver(flow);
  const edgeCount = flow.members.reduce((count, { after }) => count + after.length, 0);
  const edges = resolveGraph({ names: flow.byName, edges: edgeCount }, added);
  if (typeof edges === "string") return rejected("invalid_argument", edges);
  createWorkflowTasks(state, flow, { tasks: added, edges });
  saveDefinition(state, flow);
  new WorkflowAdvancer(state, flow).advance("all");
  return done();
}

const changeWorkflow: CommandType<ChangeWorkflowCommand, WorkflowResult> = {
  ...structCodec<ChangeWorkflowCommand>("changeWorkflow", {
    tenant: field.latin1,
    key: field.latin1,
    action: enumOf(workflowActions),
  }),
  number: 60,
  admission: (_, { tenant, key, action }) =>
    action === "retry" ? footprintOfRetry(workflowId(tenant, key)) : noFootprint,
  purpose: ({ action }) => (action === "retry" ? null : "remove"),
  result: resultCodec,
  prefetch: (state, { tenant, key }) => prefetchWorkflow(state, workflowId(tenant, key)),
  apply(state, { tenant, key, action }) {
    const flow = loadWorkflow(state, workflowId(tenant, key));
    if (!flow) return notFound;
    const isActive = flow.state === "active";
    if (action === "retry" && flow.ending !== null) return stillEnding;
    if (action === "retry") new WorkflowAdvancer(state, flow).retry();
    else if (action === "cancel" && flow.state === "failed") {
      // Its tasks have all finished. From now on, the guard refuses to retry them.
      flow.state = "canceled";
      state.overlay.replace(progressPrefix + flow.id, encodeProgress(flow));
    } else if (action === "cancel" && isActive && flow.ending !== "expired") {
      new WorkflowAdvancer(state, flow).end("canceled");
    } else if (action === "cancel" && flow.state !== "canceled") return alreadyOver(flow);
    else if (action === "expire" && isActive && isPastDeadline(state, flow)) {
      new WorkflowAdvancer(state, flow).end("expired");
    }
    return done();
  },
};

function isPastDeadline(state: State, { deadlineMs }: Workflow): boolean {
  return deadlineMs > 0 && deadlineMs <= state.counters.timeMs;
}

const leaderJob: LeaderJob<ChangeWorkflowCommand> = {
  admission: "settle",
  watches: workflowsOf,
  wait(state, { queueMs }) {
    const { first } = workflowsOf(state).due;
    return first ? first.dueMs - queueMs : Number.POSITIVE_INFINITY;
  },
  command(state) {
    const { tenant = "", key = "" } = workflowsOf(state).due.first ?? {};
    return { kind: "changeWorkflow", tenant, key, action: "expire" };
  },
};

const followUp: FollowUp = {
  prefix: definitionPrefix,
  prefetch: prefetchWorkflow,
  apply(state, id) {
    const flow = loadWorkflow(state, id);
    if (flow) new WorkflowAdvancer(state, flow).advance();
  },
};

function workflowQueues(state: State, { tenant, key }: ChangeWorkflowCommand): readonly string[] {
  return loadWorkflow(state, workflowId(tenant, key))?.blocks.map(({ queue }) => queue) ?? [];
}

export const workflowModule = {
  commands: [
    createWorkflow,
    extendWorkflow,
    confinedToQueues(changeWorkflow, workflowQueues, notFound),
  ],
  rows: [
    {
      prefix: definitionPrefix,
      storage: tenantInKey,
      recover: recoverIfValid((_key, row) => decodeWorkflow(new ByteReader(row))),
    },
    {
      prefix: progressPrefix,
      storage: tenantInKey,
      recover: (key, row, put) => put(key, row),
    },
    {
      prefix: deadlinePrefix,
      memory: deadlinePool,
      load(state, id, row) {
        const [tenant = "", key = ""] = id.slice(1).split("\0");
        workflowsOf(state).setDeadline(tenant, key, row.readUIntBE(0, 6));
      },
      recover: (key, row, put) => put(key, row),
    },
  ],
  leaderJob,
  followUp,
  guard: workflowGuard,
  createOwners: createWorkflowOwners,
  check: checkWorkflows,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    workflow: typeof workflowModule;
  }
}
