/**
 * What a definition declares for its queue. Workers publish it, and the server then applies it to the tasks
 * of every producer.
 */

import { operations } from "../../../common/api/generated/operations.ts";
import { queueSettingFields } from "../../../common/base/task/queue-settings.ts";
import { checkOptions } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import { inputOf } from "../http/api.ts";
import { withJsonField, withValue } from "../http/encode.ts";
import type { Extensions } from "../middleware.ts";
import { scheduledTaskNames } from "../namespaces/schedules.ts";
import { taskOptionNames } from "../producer/create-input.ts";
import { tagOf } from "../values/encoding.ts";
import type { NewTaskOptions, TaskDefinition } from "./definition.ts";
import { sealed } from "./outgoing.ts";
import { prepareScheduled } from "./prepare.ts";
import { isThenable } from "./validate.ts";

type Fields = Readonly<Record<string, unknown>>;

/** The options of a task that its queue can provide. */
const declaredNames: readonly string[] = [
  "maxAttempts",
  ...queueSettingFields.map(({ name }) => name),
];
const queueNames = new Set(
  operations.setQueue.fields.filter(
    (name) =>
      ![
        ...declaredNames,
        "limits",
        "warnings",
        "singleShard",
        "keysAreExternalIds",
        "eventLogSize",
        "maxLeased",
        "maxStarts",
        "startsPeriodSeconds",
      ].includes(name),
  ),
);
const limitNames = new Set(["name", ...operations.setLimit.fields]);
const scheduleNames = new Set([
  "payload",
  ...operations.setSchedule.fields.filter((name) => !scheduledTaskNames.includes(name)),
]);

/** Returns the parts of a definition that concern its queue, checked. @throws QuorumQError invalid_argument */
export function checkDeclaration({ queue, limit, schedules }: Fields) {
  const limits = [limit ?? []].flat() as object[];
  const entries = Object.entries(
    checkOptions(schedules as object, new Set(Object.keys(Object(schedules))), "schedules"),
  );
  return {
    queue: checkOptions(queue as object, queueNames, "queue"),
    limit: limits.map((one) => checkOptions(one, limitNames, "limit")),
    schedules: Object.fromEntries(
      entries.map(([name, one]) => [
        name,
        checkOptions(one as object, scheduleNames, `schedules.${name}`),
      ]),
    ),
  };
}

/**
 * Returns the options that a producer sends with each task. Those that the queue can provide are marked as
 * defaults, so that a newer definition and an operator's override take precedence.
 * @throws QuorumQError invalid_argument
 */
export function producerOptionsOf(options: TaskDefinition["options"]): TaskDefinition["~options"] {
  if (options === undefined) return undefined;
  if (typeof options === "function") {
    const mark = (derived: NewTaskOptions) =>
      declaredOf(derived).length === 0 ? derived : asDefaults(derived, constantsOf(options));
    return (payload) => {
      const derived = options(payload);
      return isThenable(derived) ? derived.then(mark) : mark(derived);
    };
  }
  const functions = Object.entries(options).filter(([, value]) => typeof value === "function");
  // Clients cache the encoding of constant options.
  const constant = Object.freeze(asDefaults(options as NewTaskOptions, constantsOf(options)));
  if (functions.length === 0) return constant;
  return (payload) => {
    const own: Record<string, unknown> = Object.assign({}, constant);
    for (const [name, derive] of functions)
      own[name] = (derive as (payload: never) => unknown)(payload);
    return own;
  };
}

/** Returns the names of the options that a queue can provide. */
function declaredOf(options: object | undefined): string[] {
  const names = [];
  for (const name in options)
    if (declaredNames.includes(name) && (options as Fields)[name] !== undefined) names.push(name);
  return names;
}

/** An option that is not among the `constants` cannot be published, and would not hold for other producers. */
function asDefaults(options: NewTaskOptions, constants: Fields): NewTaskOptions {
  const published = declaredOf(options).filter((name) => {
    if (name in constants) return Reflect.get(options, name) === constants[name];
    const example = `{ ${name}: …, fairnessKey: (payload) => … }`;
    const remedy = `write the options as ${example}, or pass it to enqueue`;
    throw invalidArgument(
      `options.${name}: must be a constant, so that it holds for every producer; ${remedy}`,
    );
  });
  const { maxAttempts, ...rest } = options;
  const defaults = published.filter((name) => name !== "maxAttempts");
  return {
    ...(published.includes("maxAttempts") ? { ...rest, defaultMaxAttempts: maxAttempts } : options),
    ...(defaults.length > 0 && { defaults }),
  } as NewTaskOptions;
}

/** A stand-in for any payload: each member is the stand-in again, and it converts to `primitive`. */
function anyPayload(primitive: number): unknown {
  const members: Readonly<Record<PropertyKey, unknown>> = {
    [Symbol.toPrimitive]: () => primitive,
    [Symbol.iterator]: () => [payload].values(),
  };
  const payload: unknown = new Proxy(() => payload, {
    get: (_, key) =>
      key === "then" ? undefined : typeof key === "string" ? payload : members[key],
  });
  return payload;
}

const constantsByOptions = new WeakMap<object, Fields>();

/**
 * Returns the options that a definition declares for its queue. Those of a synchronous function are the ones that it
 * returns alike for three stand-ins of a payload.
 */
function constantsOf(options: NonNullable<TaskDefinition["options"]>): Fields {
  let constants = constantsByOptions.get(options);
  if (constants !== undefined) return constants;
  const [first = {}, ...others] =
    typeof options === "function" ? resultsOf(options) : [options as Fields];
  const isConstant = (name: string) =>
    typeof first[name] !== "function" && others.every((other) => other[name] === first[name]);
  constants = Object.fromEntries(
    declaredOf(first)
      .filter(isConstant)
      .map((name) => [name, first[name]]),
  );
  constantsByOptions.set(options, constants);
  return constants;
}

function resultsOf(derive: (payload: never) => unknown): Fields[] {
  // It would send the stand-ins to a database or a service.
  if (tagOf(derive) === "AsyncFunction") return [];
  return [anyPayload(1), anyPayload(1e9), {}].flatMap((payload) => {
    try {
      const result = derive(payload as never);
      if (!isThenable(result)) return [result ?? {}] as Fields[];
      result.then(undefined, () => undefined);
    } catch {
      // The function needs more of a payload than this stand-in has.
    }
    return [];
  });
}

/** Returns the options of a definition, checked. @throws QuorumQError invalid_argument */
export function checkDefinitionOptions(options: unknown): TaskDefinition["options"] {
  if (options === undefined || typeof options === "function") return options as never;
  if (typeof options !== "object")
    throw invalidArgument("options: must be an object or a function");
  return Object.freeze(checkOptions(options, taskOptionNames, "options"));
}

/** Returns the JSON that publishes a definition. @throws QuorumQError invalid_argument */
export async function declarationJson(
  definition: TaskDefinition,
  extensions: Extensions,
): Promise<string> {
  const { name: queue, options = {}, limit: limits } = definition;
  const settings = { ...constantsOf(options), ...definition.queue };
  const schedules = Object.keys(definition.schedules).map(async (name) => {
    const [json, again] = [
      await scheduleJson(definition, name, extensions),
      await scheduleJson(definition, name, extensions),
    ];
    if (json === again) return json;
    // Each worker would publish another version, and the last one to start would win.
    throw invalidArgument(
      `${queue}: schedules.${name}: its options must not be computed anew each time`,
    );
  });
  return withJsonField(
    { queue, settings, limits },
    "schedules",
    `[${(await Promise.all(schedules)).join()}]`,
  );
}

async function scheduleJson(
  definition: TaskDefinition,
  name: string,
  extensions: Extensions,
): Promise<string> {
  const { payload: given = {}, ...timing } = definition.schedules[name] ?? {};
  const task = await prepareScheduled(
    definition.with(given),
    new Set(scheduledTaskNames),
    "options",
    extensions.hidesValues,
  );
  const { payload, ...fields } = sealed(extensions, task, true);
  const isOwn = ([option]: [string, unknown]) =>
    !["queue", "defaults", "defaultMaxAttempts", ...declaredNames].includes(option);
  const own = Object.fromEntries(Object.entries(fields).filter(isOwn));
  return withValue({ name, ...own, ...inputOf("setSchedule", timing).fields }, "payload", payload);
}
