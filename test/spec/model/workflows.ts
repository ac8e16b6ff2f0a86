/** workflows.md: the requests about workflows, and the results that their tasks receive. */

import { matches } from "../protocol.ts";
import { isRetriable, startOver } from "./admin.ts";
import { hasCompensated } from "./children.ts";
import { type Call, Difference, type Expected, type Feature, type Model } from "./model.ts";
import {
  isEnding,
  isFinished,
  isUnfinished,
  isWaiting,
  type Task,
  type TaskFields,
} from "./task.ts";
import { stepsOf } from "./task-steps.ts";
import { type Member, Workflow, type WorkflowTimes } from "./workflow-graph.ts";

interface StepFields extends TaskFields {
  readonly name: string;
  readonly after?: readonly string[];
}

interface NewWorkflow extends WorkflowTimes {
  readonly id?: string;
  readonly tasks: readonly StepFields[];
}

interface Extension {
  readonly tasks: readonly StepFields[];
}

const memberNamed = ({ members }: Workflow, name: string) =>
  members.find(({ task }) => task.name === name) as Member;

function addTasks(
  model: Model,
  workflow: Workflow,
  key: string,
  tasks: readonly StepFields[],
): void {
  for (const fields of tasks) {
    const { name, after = [] } = fields;
    const task = model.create({
      name,
      origin: "workflow",
      fields: { ...fields, workflowId: key },
      due: null,
    });
    const edges = after.map((text) => {
      const [from = "", policy = "cancel"] = text.split("=");
      return { from: memberNamed(workflow, from), policy };
    });
    workflow.members.push({
      task,
      after: edges,
      outcome: null,
      isRevivable: false,
      retriedIn: -1,
    });
  }
}

function extend(model: Model, workflow: Workflow, key: string, { tasks }: Extension): Expected {
  const added = tasks.filter(({ name }) => !memberNamed(workflow, name));
  if (tasks.some((fields) => model.needsHomeShard(fields))) return { code: "invalid_argument" };
  if (added.length > 0 && (workflow.state !== "active" || workflow.ending))
    return { code: "already_settled" };
  addTasks(model, workflow, key, added);
  return {};
}

function retry(model: Model, workflow: Workflow): void {
  const selected = workflow.members
    .map(({ task }) => task)
    .filter((task) => isRetriable(task) && !hasCompensated(model, task));
  const refused = workflow.refused(selected);
  for (const member of workflow.members) {
    if (selected.includes(member.task) && !refused.has(member)) startOver(model, member.task, null);
  }
}

function describe(model: Model, { members }: Workflow): object[] {
  model.update();
  const stateOf = (task: Task) =>
    isWaiting(task) ? "waiting" : task.state.replace("deleted", "removed");
  // A waiting claim may take a task before the workflow is read for the response.
  return members.map(({ task }) => ({
    taskId: task.id,
    ...(task.state !== "ready" && { state: stateOf(task) }),
  }));
}

const hasBegun = (task: Task) =>
  isUnfinished(task) && (task.state === "leased" || isEnding(task) || stepsOf(task).isOpened);

function expectedResults(model: Model, { task: successor, after }: Member): object {
  const entries = after.map(({ from: { task, outcome } }) => {
    // Only a cleanup meets an unfinished predecessor: one that was retried by force, after a failure,
    // or while the successor was finished.
    // The same claim may have leased it.
    const isLeased = task.state === "ready" && model.shown(task)?.state === "leased";
    const current = isLeased ? "leased" : task.state;
    const state = outcome ?? (isEnding(successor) ? current : "finished");
    const contents =
      task.state === "deleted" ? { omitted: true, error: "PURGED" } : { result: task.result };
    return [task.name, { taskId: task.id, state, omitted: undefined, ...contents }];
  });
  return Object.fromEntries(entries);
}

export const workflows: Feature = (model) => {
  const all = new Map<string, Workflow>();

  function find(task: Task): { readonly workflow: Workflow; readonly member: Member } | undefined {
    const workflow = task.origin === "workflow" ? all.get(task.fields.workflowId ?? "") : undefined;
    const member = workflow?.members.find((one) => one.task === task);
    return workflow && member && { workflow, member };
  }

  function show(key: string): Expected {
    const workflow = all.get(key);
    if (!workflow) return { code: "not_found" };
    return {
      tasks: describe(model, workflow),
      state: workflow.state,
      ending: workflow.ending ?? undefined,
    };
  }

  return {
    routes: {
      "POST /workflows"({ body }: Call<NewWorkflow>) {
        const { id: key, tasks } = body;
        if (key === undefined) throw new Difference("malformed", "the model needs the key");
        if (tasks.some((fields) => model.needsHomeShard(fields)))
          return { code: "invalid_argument" };
        if (all.has(key)) return { ...show(key), duplicate: true };
        const code = tasks.map((fields) => model.rejection(fields)).find(Boolean);
        if (code) return { code };
        const workflow = new Workflow(model, body);
        all.set(key, workflow);
        addTasks(model, workflow, key, tasks);
        return show(key);
      },
      "GET /workflows/:id": ({ params }: Call) => show(params.id),
      "POST /workflows/:id/tasks"({ params: { id: key }, body }: Call<Extension>) {
        const workflow = all.get(key);
        return workflow ? extend(model, workflow, key, body) : { code: "not_found" };
      },
      "POST /workflows/:id/cancel"({ params: { id: key } }: Call) {
        const workflow = all.get(key);
        if (workflow?.state === "active" && workflow.ending !== "expired") workflow.end("canceled");
        // It keeps its finish time.
        if (workflow?.state === "failed") workflow.state = "canceled";
        const isCanceled = (workflow?.ending ?? workflow?.state) === "canceled";
        return workflow && !isCanceled ? { code: "already_settled" } : show(key);
      },
      "POST /workflows/:id/retry"({ params: { id: key } }: Call) {
        const workflow = all.get(key);
        if (workflow?.ending) return { code: "precondition_failed" };
        if (workflow) retry(model, workflow);
        return show(key);
      },
    },

    moved(task, from, cause) {
      const { workflow, member } = find(task) ?? {};
      if (!workflow || !member) return;
      const hasCleanedUp = cause === "endCleanup" && task.state === "canceled";
      member.isRevivable = hasCleanedUp && task.ending?.isRevivable === true;
      if (isUnfinished(task)) member.outcome = null;
      else member.outcome = isFinished(task) ? task.state : (member.outcome ?? "canceled");
      if (cause === "retry") workflow.become("active");
      if (cause === "retry" && from !== "canceled") member.retriedIn = model.step;
    },

    canceledAgain(task) {
      const found = find(task);
      if (found) found.member.isRevivable = false;
      if (found && task.ending) task.ending.isRevivable = false;
    },

    needsResultOf(task) {
      const { workflow, member } = find(task) ?? {};
      if (!workflow || task.state !== "completed") return false;
      return workflow.members.some(
        (one) => hasBegun(one.task) && one.after.some(({ from }) => from === member),
      );
    },

    reruns(task, selected) {
      const { workflow, member } = find(task) ?? {};
      if (!workflow || !member) return undefined;
      const isOver =
        workflow.ending || workflow.state === "canceled" || workflow.state === "expired";
      return isOver || workflow.refused(selected).has(member) ? "never" : "afterOtherTasks";
    },

    keeps: ({ origin }) => origin === "workflow",

    update() {
      for (const [key, workflow] of all) {
        workflow.update();
        if (workflow.members.every(({ task }) => task.state === "deleted")) all.delete(key);
      }
    },

    checkDelivery(task, { results = {} }) {
      const member = find(task)?.member;
      const expected = member ? expectedResults(model, member) : {};
      if (
        matches(results, expected) &&
        Object.keys(results).length === Object.keys(expected).length
      )
        return;
      const detail = `${task.name} got ${JSON.stringify(results)}, not ${JSON.stringify(expected)}`;
      throw new Difference("results", detail);
    },
  };
};
