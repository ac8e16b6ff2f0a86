/** The types of task definitions, which `defineTask` creates. */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import type * as types from "../../../common/api/generated/types.ts";
import type { Duration } from "../../../common/base/task/duration.ts";
import type { TaskOptions } from "../producer/create-input.ts";

/** Lets every option whose name ends in `Seconds` also be a string such as `"5m"`. */
export type WithDurations<Options> = {
  readonly [Name in keyof Options]: Name extends `${string}Seconds`
    ? Duration | undefined
    : Options[Name];
};

/** A dependency: the name of a task, optionally with the action to take if that task fails. */
export type TaskBefore<Name extends string = string> =
  | Name
  | {
      readonly name: Name;
      /** `cancel` the dependent task (the default), `run` it anyway, or `fail` the workflow. */
      readonly onFailure: "cancel" | "run" | "fail";
    };

/** The options of a new task. Omitted options take the queue's or the server's default. */
export interface NewTaskOptions extends WithDurations<TaskOptions> {}

/** The options that a definition publishes. They hold for the tasks of every producer. */
type DeclaredOption = keyof NewTaskOptions & keyof types.SetQueueRequest & string;
type QueueOnly = "webhook";

/** The options of a definition. Those that its queue cannot provide may be functions of the payload. */
export type DefinitionOptions<Payload> = {
  readonly [Name in keyof NewTaskOptions]: Name extends Exclude<DeclaredOption, QueueOnly>
    ? NewTaskOptions[Name]
    : NewTaskOptions[Name] | ((payload: Payload) => NewTaskOptions[Name]);
};

/** The settings of a definition's queue that are no options of a task, such as `ordered`. */
export interface DeclaredQueue
  extends Omit<
    types.SetQueueRequest,
    | Exclude<DeclaredOption, QueueOnly>
    | "limits"
    | "warnings"
    | "singleShard"
    | "keysAreExternalIds"
    | "eventLogSize"
    | "maxLeased"
    | "maxStarts"
    | "startsPeriodSeconds"
  > {}

/** A concurrency or rate limit of a definition's tasks, across all workers. */
export interface DeclaredLimit extends types.SetLimitRequest {
  /** Definitions that use the same name share the limit. Alone, it refers to an existing limit. */
  readonly name?: string | undefined;
}

/** A schedule of a definition. Set exactly one of `cron`, `rrule`, `everySeconds` and `times`. */
export interface DeclaredSchedule<Input = unknown>
  extends Omit<types.SetScheduleRequest, keyof types.CreateTaskRequest> {
  /** The payload of each run. Defaults to `{}`. */
  readonly payload?: Input | undefined;
}

/** The definitions whose results a task needs, by their names in the workflow. */
export type Dependencies = Readonly<Record<string, TaskDefinition>>;

/** The dependencies of a task that has none. */
export type NoDependencies = Record<never, never>;

/** The schemas of the signals that a task accepts, by name. */
export type SignalSchemas = Readonly<Record<string, StandardSchemaV1>>;

/** The name and payload of a signal. Any are allowed if the definition declares none. */
export type SignalArguments<Signals extends SignalSchemas, Options> = string extends keyof Signals
  ? [name: string, payload?: unknown, options?: Options]
  : {
      [Name in keyof Signals & string]: null extends StandardSchemaV1.InferInput<Signals[Name]>
        ? [name: Name, payload?: StandardSchemaV1.InferInput<Signals[Name]>, options?: Options]
        : [name: Name, payload: StandardSchemaV1.InferInput<Signals[Name]>, options?: Options];
    }[keyof Signals & string];

/** Runs a handler in isolation from the worker and its other tasks. */
export interface SandboxOptions {
  /** Whether the handler runs in a worker thread or in a child process. */
  readonly kind: "thread" | "process";
  /** The URL or absolute path of a module that exports the definition: `import.meta.url`. */
  readonly module: string | URL;
  /**
   * The limit of the JavaScript heap in MiB. A process is also killed when its resident memory has
   * grown by 128 MiB more than that. Defaults to the limit of Node.js.
   */
  readonly memoryMb?: number | undefined;
  /** Its environment variables, besides a few that configure the runtime, such as `PATH`. */
  readonly env?: Readonly<Record<string, string | undefined>> | undefined;
}

/**
 * A kind of task: its queue, schemas, default options and handler.
 * @typeParam Input - the payload that producers pass
 * @typeParam Result - the value of `handle.result()`
 */
export interface TaskDefinition<
  Input = unknown,
  Result = unknown,
  After extends object = NoDependencies,
  Signals extends SignalSchemas = SignalSchemas,
> {
  /** The name of its queue. */
  readonly name: string;
  readonly payload: StandardSchemaV1 | undefined;
  readonly result: StandardSchemaV1 | undefined;
  readonly options:
    | DefinitionOptions<never>
    | ((payload: never) => NewTaskOptions | PromiseLike<NewTaskOptions>)
    | undefined;
  /** The options as producers send them. */
  readonly "~options":
    | NewTaskOptions
    | ((payload: never) => NewTaskOptions | PromiseLike<NewTaskOptions>)
    | undefined;
  readonly queue: DeclaredQueue;
  readonly limit: readonly DeclaredLimit[];
  readonly schedules: Readonly<Record<string, DeclaredSchedule>>;
  readonly after: Dependencies;
  readonly sandbox: SandboxOptions | undefined;
  readonly handler: ((payload: never, context: never) => unknown) | undefined;
  readonly signals: Signals | undefined;
  readonly onCancel: ((payload: never, context: never) => unknown) | undefined;
  readonly onFailure: ((payload: never, context: never, error: never) => unknown) | undefined;
  /** Carries the types. It is absent at run time. */
  readonly "~types"?: { readonly input: Input; readonly result: Result; readonly after: After };
  /**
   * Describes one task for `enqueueMany`, a schedule or a workflow. The call that receives it
   * validates the payload.
   * @param options - they override the definition's; `after` adds dependencies in a workflow
   */
  with<const Names extends string = never>(
    payload: Input,
    options?: NewTaskOptions & { readonly after?: readonly TaskBefore<Names>[] | undefined },
  ): BoundTask<Input, Result, After, NoInfer<Names>>;
}

/** A definition with the payload and options of one task. See `TaskDefinition.with`. */
export interface BoundTask<
  Input = unknown,
  Result = unknown,
  After extends object = NoDependencies,
  Names extends string = string,
> {
  readonly definition: TaskDefinition<Input, Result, After>;
  readonly payload: Input;
  readonly options:
    | (NewTaskOptions & { readonly after?: readonly TaskBefore<Names>[] | undefined })
    | undefined;
}

/** A task without a definition. */
export interface UntypedTask extends NewTaskOptions {
  readonly queue: string;
  /** As for `TaskCreation.enqueue`. */
  readonly payload: unknown;
}

/** Rejects, at compile time, a definition that can only run in a workflow. */
export type Independent<After> = keyof After extends never
  ? unknown
  : { readonly "a task with `after` must be part of a workflow": never };

/** The payload that producers pass to a definition. */
export type TaskPayloadOf<Definition extends TaskDefinition> = NonNullable<
  Definition["~types"]
>["input"];

/** The result of a definition's tasks. */
export type TaskResultOf<Definition> = Definition extends TaskDefinition
  ? NonNullable<Definition["~types"]>["result"]
  : never;

/** The results of a task's dependencies, by name. */
export type ResultsOf<After extends Dependencies> = {
  readonly [Name in keyof After]: TaskResultOf<After[Name]>;
};

/** Recognizes a definition, also one from another copy of this package. */
export function isTaskDefinition(value: unknown): value is TaskDefinition {
  const given = value as Partial<TaskDefinition> | null | undefined;
  return typeof given?.name === "string" && typeof given.with === "function";
}
