/** Converts what a handler threw into the exception that the server stores for the attempt. */
import {
  type ExceptionCause,
  exceptionBounds,
  type TaskException,
} from "../../../common/base/task/exception.ts";
import { describeThrown, wellFormed } from "../error-text.ts";

type Thrown = Partial<Record<"name" | "stack" | "cause" | "errors", unknown>>;

/**
 * Returns the class, message and stack of any thrown value. Its causes are the chain of `cause` and
 * the `errors` of an AggregateError, outermost first. Never throws, even if the value's getters do.
 */
export function exceptionOf(thrown: unknown): TaskException {
  const chain = new Set([thrown]);
  // The loop also visits the errors that it adds.
  for (const error of chain) {
    for (const inner of innerErrorsOf(error)) {
      if (chain.size <= exceptionBounds.causes) chain.add(inner);
    }
  }
  const [error, ...causes] = [...chain].map(describeError);
  return { ...error, causes };
}

function innerErrorsOf(error: unknown): unknown[] {
  try {
    const { cause, errors } = Object(error) as Thrown;
    const members = Array.isArray(errors) ? errors.slice(0, exceptionBounds.causes) : [];
    return [cause, ...members].filter((inner) => inner !== undefined && inner !== null);
  } catch {
    return [];
  }
}

function describeError(error: unknown): ExceptionCause {
  const message = describeThrown(error, 0);
  if (typeof error !== "object" || error === null) {
    return { type: error === null ? "null" : typeof error, message };
  }
  try {
    const { stack } = error as Thrown;
    const type = wellFormed(classOf(error));
    return { type, message, stack: typeof stack === "string" ? wellFormed(stack) : "" };
  } catch {
    return { message };
  }
}

/** Prefers `name`, which survives minification, unless it is only inherited from a base class. */
function classOf(error: object): string {
  const { name } = error as Thrown;
  const isOwn = [error, Object.getPrototypeOf(error) ?? {}].some((o) => Object.hasOwn(o, "name"));
  const candidates = isOwn ? [name, error.constructor?.name] : [error.constructor?.name, name];
  return candidates.find((one): one is string => typeof one === "string" && one !== "") ?? "Object";
}
