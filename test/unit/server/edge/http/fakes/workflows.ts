/** A fake workflow service in which every key exists. */
import { QueueError } from "../../../../../../src/common/base/errors.ts";
import type {
  NewWorkflow,
  WorkflowService,
  WorkflowTaskInput,
  WorkflowView,
} from "../../../../../../src/server/features/workflows/service.ts";

function view(key: string): WorkflowView {
  const times = { createdMs: 1_800_000_000_000, finishedMs: 0, deadlineMs: 0 };
  const counts = { queues: ["mail"], tasks: 1, completed: 0, failed: 0 };
  const taskId = "01890a5d-ac96-774b-bcce-b30209900000";
  const list = [{ name: "a", taskId, queue: "mail", state: "ready", after: [] }] as const;
  return { key, state: "active", ending: null, ...times, ...counts, list };
}

export class FakeWorkflows implements Pick<WorkflowService, keyof WorkflowService> {
  /** The tasks of each request, oldest first. */
  readonly created: (readonly WorkflowTaskInput[])[] = [];

  create(_tenant: string, { tasks }: NewWorkflow): Promise<boolean> {
    this.created.push(tasks);
    return Promise.resolve(false);
  }

  extend(_tenant: string, _key: string, tasks: readonly WorkflowTaskInput[]): Promise<void> {
    this.created.push(tasks);
    return Promise.resolve();
  }

  get(_tenant: string, key: string): Promise<WorkflowView> {
    if (key === "absent") return Promise.reject(new QueueError("not_found", "no such workflow"));
    return Promise.resolve(view(key));
  }

  list() {
    return Promise.resolve({ workflows: [view("w1")], next: null });
  }

  find() {
    return Promise.resolve({ workflows: [view("w1")], next: null, isExact: true });
  }

  change(): Promise<void> {
    return Promise.resolve();
  }
}
