/** Turns a definition and a payload into a task that is ready to be sent. */

import { checkOptions } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import type { EnqueueItem } from "../producer/create-input.ts";
import { createClientEffects } from "../system.ts";
import { differencesOf, formatPath } from "../values/compare.ts";
import { EncodedPayload, invalidValue, parseValue, valueJson } from "../values/encoding.ts";
import { nothingFilled, type StoredForm, storedFormOf } from "../values/stored-form.ts";
import type { BoundTask, NewTaskOptions, TaskDefinition, UntypedTask } from "./definition.ts";
import { isTaskDefinition } from "./definition.ts";
import { isThenable } from "./validate.ts";

/** A validated payload, and the options that result from the definition's and the caller's. */
export interface PreparedTask {
  readonly payload: EncodedPayload;
  readonly options: NewTaskOptions | undefined;
}

/**
 * Returns a Promise only if the schema or the function for the options is asynchronous.
 * @throws QuorumQError invalid_argument
 */
export function prepareTask(
  definition: TaskDefinition,
  given: unknown,
  own: NewTaskOptions | undefined,
  hidesValues = false,
): PreparedTask | Promise<PreparedTask> {
  const { payload: schema } = definition;
  // The handler of a task without a schema need not have a payload.
  const payload = requirePayload(given === undefined && schema === undefined ? {} : given);
  if (schema === undefined)
    return withOptions(definition, own, { value: payload, parsed: payload, filled: nothingFilled });
  const stored = storedFormOf(schema, "payload", payload, hidesValues);
  if (!isThenable(stored)) return withOptions(definition, own, stored);
  return stored.then(withOptions.bind(null, definition, own));
}

function withOptions(
  { "~options": defaults }: TaskDefinition,
  own: NewTaskOptions | undefined,
  { value, parsed, filled }: StoredForm,
): PreparedTask | Promise<PreparedTask> {
  const payload = new EncodedPayload(valueJson(value, "payload"), filled);
  const options = typeof defaults === "function" ? defaults(parsed as never) : defaults;
  if (!isThenable(options)) return { payload, options: overriding(options, own) };
  return Promise.resolve(options).then((derived) => ({
    payload,
    options: overriding(derived, own),
  }));
}

/** HTTP takes null for a missing payload, and the transports must not differ. */
export function requirePayload(payload: unknown): unknown {
  if (payload !== undefined && payload !== null) return payload;
  const text = "payload: must not be null or undefined; use {} for a task that needs none";
  throw new QuorumQError("invalid_argument", text, { field: "payload" });
}

function overriding(defaults: NewTaskOptions | undefined, own: NewTaskOptions | undefined) {
  if (!defaults || !own) return own ?? defaults;
  const options: Record<string, unknown> = { ...defaults };
  for (const name in own) options[name] = own[name as keyof NewTaskOptions] ?? options[name];
  if (defaults.defaults) {
    const rest = defaults.defaults.filter(
      (name) => (own[name as keyof NewTaskOptions] ?? null) === null,
    );
    options["defaults"] = rest.length > 0 ? rest : undefined;
  }
  // `runAt` would take precedence over the caller's delay.
  if (own.delaySeconds !== undefined && own.runAt === undefined) options["runAt"] = undefined;
  return options as NewTaskOptions;
}

/** Returns whether a task was made by `TaskDefinition.with`. @throws QuorumQError invalid_argument */
export function isBoundTask(task: BoundTask | UntypedTask): task is BoundTask {
  if (typeof task === "object" && task !== null && !isTaskDefinition(task)) {
    return "definition" in task;
  }
  throw invalidArgument("task: must be definition.with(payload), or { queue, payload }");
}

/** @throws QuorumQError invalid_argument if the definition's tasks need the results of others */
export function checkIndependent({ name, after }: TaskDefinition): void {
  for (const needed in after) {
    throw invalidArgument(`${name}: runs after ${needed}, so it must be part of a workflow`);
  }
}

/** Prepares a task of `enqueueMany`. @throws QuorumQError invalid_argument */
export function prepareItem(
  task: BoundTask | UntypedTask,
  hidesValues: boolean,
): EnqueueItem | Promise<EnqueueItem> {
  if (!isBoundTask(task)) {
    // With another name for the payload, the error about that name is the more useful one.
    if (!("data" in task)) requirePayload(task.payload);
    return task as EnqueueItem;
  }
  const { definition, payload, options } = task;
  checkIndependent(definition);
  return itemOf(definition.name, prepareTask(definition, payload, options, hidesValues));
}

function itemOf(
  queue: string,
  prepared: PreparedTask | Promise<PreparedTask>,
): EnqueueItem | Promise<EnqueueItem> {
  if (isThenable(prepared)) return prepared.then(itemOf.bind(null, queue));
  const own = { queue, payload: prepared.payload };
  // A spread that is followed by further properties takes ten times as long.
  return (prepared.options ? Object.assign({}, prepared.options, own) : own) as EnqueueItem;
}

/**
 * Prepares a task of a schedule or workflow. These create each task once by themselves, so the
 * definition's idempotency key is not needed.
 * @param known - the options that such a task can have
 * @returns its queue, options and payload
 * @throws QuorumQError invalid_argument
 */
export async function prepareMember(
  task: BoundTask | UntypedTask,
  known: ReadonlySet<string>,
  path: string,
  hidesValues: boolean,
): Promise<{ readonly payload: unknown; readonly [option: string]: unknown }> {
  if (!isBoundTask(task)) {
    const { payload, ...fields } = checkOptions(task, known, path);
    return { ...fields, payload: requirePayload(payload) };
  }
  const { payload, options } = await prepareTask(
    task.definition,
    task.payload,
    task.options,
    hidesValues,
  );
  const { idempotencyKey } = task.options ?? {};
  const own = { ...options, idempotencyKey, queue: task.definition.name };
  return { ...checkOptions(own, known, path), payload };
}

/** Long enough for `Date.now()` to change. */
const clockTickMs = 2;

/**
 * Like `prepareMember`, for a schedule. Its runs share one payload, so a computed default, such as a random id
 * or the current time, would be the same in all of them.
 * @throws QuorumQError invalid_argument
 */
export async function prepareScheduled(...args: Parameters<typeof prepareMember>) {
  const prepared = await prepareMember(...args);
  const { payload } = prepared;
  if (!(payload instanceof EncodedPayload) || payload.filled.length === 0) return prepared;
  await new Promise<void>((resolve) => createClientEffects().timers.after(clockTickMs, resolve));
  const again = (await prepareMember(...args)).payload as EncodedPayload;
  for (const { path } of differencesOf(parseValue(payload.json), parseValue(again.json))) {
    const text = "has a computed default, which all runs of a schedule would share";
    throw invalidValue(
      `payload${formatPath(path)}`,
      `${text}; give it a value, or compute it in the handler`,
    );
  }
  return prepared;
}
