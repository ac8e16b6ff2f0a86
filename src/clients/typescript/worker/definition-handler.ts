/** Runs the handler of a task definition, and validates what goes in and what comes out. */
import type { StandardSchemaV1 } from "@standard-schema/spec";
import { FailTask, QuorumQError } from "../errors.ts";
import { type CleanupHooks, deferSuspension, prepareKey } from "../steps/link.ts";
import type { TaskDefinition } from "../tasks/definition.ts";
import { isThenable, parseWith } from "../tasks/validate.ts";
import { type StoredForm, storedFormOf } from "../values/stored-form.ts";
import { unstorableResultError } from "./worker-task.ts";

/**
 * Validates the payload and the results of the dependencies, calls the handler, and validates its
 * result. It returns a Promise only if the handler or a schema does.
 * @param payload - the input of the payload's schema
 * @param context - its `results` are the inputs of their schemas, and are replaced by the outputs
 * @param hidesValues - see `Extensions`
 * @returns what to store, which is an input of the result's schema
 * @throws FailTask if a value is invalid, since another attempt would fail in the same way
 */
export function runDefinition(
  definition: TaskDefinition,
  payload: unknown,
  context: { results: Readonly<Record<string, unknown>> },
  hidesValues = false,
): unknown {
  const parsed = hasDependencies(definition)
    ? parseResults(definition, context, hidesValues).then(() =>
        parseOrFail(definition.payload, "payload", payload, hidesValues),
      )
    : parseOrFail(definition.payload, "payload", payload, hidesValues);
  if (!isThenable(parsed)) return callHandler(definition, parsed, context, hidesValues);
  return parsed.then((value) => callHandler(definition, value, context, hidesValues));
}

/** The part of `context.step` that `callHandler` uses. */
interface Steps {
  readonly cleanup: unknown;
  [prepareKey](
    signals: TaskDefinition["signals"],
    hooks: CleanupHooks | null,
    handle: () => unknown,
  ): unknown;
}

function callHandler(
  definition: TaskDefinition,
  payload: unknown,
  context: object,
  hidesValues: boolean,
) {
  const { signals, onCancel, onFailure } = definition;
  if (!signals && !onCancel && !onFailure) return handle(definition, payload, context, hidesValues);
  const { step } = context as { readonly step: Steps };
  const contextWith = (abortSignal: AbortSignal) =>
    ({ ...context, step: step.cleanup, abortSignal }) as never;
  const hooks: CleanupHooks = {
    onCancel: onCancel && ((signal) => onCancel(payload as never, contextWith(signal))),
    onFailure:
      onFailure &&
      ((signal, error) => onFailure(payload as never, contextWith(signal), error as never)),
  };
  return step[prepareKey](signals, onCancel || onFailure ? hooks : null, () =>
    handle(definition, payload, context, hidesValues),
  );
}

function handle(
  { handler, result }: TaskDefinition,
  payload: unknown,
  context: object,
  hidesValues: boolean,
) {
  const returned = handler?.(payload as never, context as never);
  if (result === undefined) return returned;
  if (!isThenable(returned)) return checkResult(result, context, hidesValues, returned);
  return returned.then(checkResult.bind(null, result, context, hidesValues));
}

function checkResult(
  schema: StandardSchemaV1,
  context: object,
  hidesValues: boolean,
  value: unknown,
): unknown {
  try {
    const stored = storedFormOf(schema, "result", value, hidesValues);
    if (!isThenable(stored)) return stored.value;
    return deferSuspension(context, stored.then(storedValueOf, failResult));
  } catch (error) {
    return failResult(error);
  }
}

const storedValueOf = ({ value }: StoredForm) => value;

/** The work is done, so even an error of the schema itself must not repeat it. */
function failResult(error: unknown): never {
  throw isInvalid(error) ? new FailTask(`invalid ${error.message}`) : unstorableResultError(error);
}

function isInvalid(error: unknown): error is QuorumQError {
  return error instanceof QuorumQError && error.code === "invalid_argument";
}

export function hasDependencies({ after }: TaskDefinition): boolean {
  // Unlike Object.keys, this allocates nothing.
  for (const _ in after) return true;
  return false;
}

async function parseResults(
  { after }: TaskDefinition,
  context: Parameters<typeof runDefinition>[2],
  hidesValues: boolean,
): Promise<void> {
  const results: [string, unknown][] = [];
  for (const [name, { result }] of Object.entries(after)) {
    results.push([
      name,
      await parseOrFail(result, `results.${name}`, context.results[name], hidesValues),
    ]);
  }
  context.results = Object.fromEntries(results);
}

/** Like `parseWith`, but an invalid value fails the task permanently. */
export function parseOrFail(
  schema: StandardSchemaV1 | undefined,
  subject: string,
  value: unknown,
  hidesValues = false,
): unknown {
  if (schema === undefined) return value;
  try {
    const parsed = parseWith(schema, subject, value, hidesValues);
    return isThenable(parsed) ? parsed.then(undefined, failIfInvalid) : parsed;
  } catch (error) {
    return failIfInvalid(error);
  }
}

/** An error of the schema itself, as from a query in a refinement, only fails the attempt. */
export function failIfInvalid(error: unknown): never {
  throw isInvalid(error) ? new FailTask(`invalid ${error.message}`) : error;
}
