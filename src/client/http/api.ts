/**
 * What the namespaces of a client share: each call checks its options, sends them as the query or
 * body of a request, and is known to `close`.
 */

import { type AllNames, checkOptions, type InSeconds } from "../check-options.ts";
import { clientClosed, invalidArgument } from "../errors.ts";
import type { Responses } from "./decode.ts";
import { formatTimeInput, withQuery } from "./encode.ts";
import { createListing, type Listing } from "./listing.ts";
import type { HttpRequester, RequestOverrides, ResponseValues } from "./request.ts";
import type { CallOptions, TimeInput } from "./types/common.ts";

/** The options of a call, divided into the fields of its request and the options of every call. */
export interface CallInput<Fields = object> {
  readonly fields: Fields;
  readonly call: CallOptions;
}

const timeNames = ["from", "to", "before", "runAt", "startAt", "endAt"];

/**
 * Checks the options of a call, and formats their times.
 * @param names - all options besides `timeoutMs` and `signal`; the compiler reports a missing one
 * @throws QuorumQError invalid_argument
 */
export function inputOf<
  Options extends CallOptions,
  const Names extends readonly (keyof Options & string)[],
>(
  given: Options | undefined,
  names: Names & AllNames<Exclude<keyof Options, keyof CallOptions>, Names>,
): CallInput<InSeconds<Omit<Options, keyof CallOptions>>> {
  const known = new Set([...names, "timeoutMs", "signal"]);
  const { timeoutMs, signal, ...own } = checkOptions<CallOptions>(given, known);
  if (timeoutMs !== undefined && !(typeof timeoutMs === "number" && timeoutMs >= 0)) {
    throw invalidArgument("timeoutMs: must be a number, 0 or more");
  }
  const fields: Record<string, unknown> = own;
  for (const name of timeNames) {
    if (fields[name] !== undefined) fields[name] = formatTimeInput(name, fields[name] as TimeInput);
  }
  // The HTTP API has no value for its default.
  if (fields["consistency"] === "linearizable") fields["consistency"] = undefined;
  return { fields: fields as never, call: { timeoutMs, signal } };
}

/** Checks the options of a call that has no others than `timeoutMs` and `signal`. */
export function callOf(given: CallOptions | undefined): CallInput {
  return inputOf(given, []);
}

/** The property of a response that holds its items. */
type ItemsKey<Response> = {
  [Key in keyof Response]: Response[Key] extends readonly unknown[] ? Key : never;
}[keyof Response];

type ItemIn<List> = List extends readonly (infer Item)[] ? Item : never;

interface OpenWait {
  readonly signal: AbortSignal;
  abort(reason: unknown): void;
  end(): void;
}

/** The calls in progress of one client. */
export class OpenCalls {
  private readonly requests = new Set<Promise<unknown>>();
  private readonly waits = new Set<AbortController>();
  isClosed = false;

  /** Runs a call for which `close` waits. @throws QuorumQError closed */
  async run<Value>(call: () => Promise<Value>): Promise<Value> {
    if (this.isClosed) throw clientClosed();
    const promise = call();
    this.requests.add(promise);
    try {
      return await promise;
    } finally {
      this.requests.delete(promise);
    }
  }

  /**
   * Starts a call that may wait indefinitely, and that `close` therefore aborts.
   * @returns the call's signal, and a function to call when it has finished
   * @throws QuorumQError closed, or the reason of an aborted signal
   */
  beginWait(own: AbortSignal | undefined): OpenWait {
    if (this.isClosed) throw clientClosed();
    own?.throwIfAborted();
    const wait = new AbortController();
    const abort = () => wait.abort(own?.reason);
    own?.addEventListener("abort", abort);
    this.waits.add(wait);
    const end = () => {
      own?.removeEventListener("abort", abort);
      this.waits.delete(wait);
    };
    return { signal: wait.signal, abort: (reason) => wait.abort(reason), end };
  }

  /** Runs a call between `beginWait` and its end. */
  async wait<Value>(
    own: AbortSignal | undefined,
    call: (signal: AbortSignal, abort: OpenWait["abort"]) => Promise<Value>,
  ) {
    const { signal, abort, end } = this.beginWait(own);
    return call(signal, abort).finally(end);
  }

  /** Rejects further calls, aborts the waits, and resolves when the other calls have finished. */
  async close(): Promise<void> {
    this.isClosed = true;
    for (const wait of this.waits) wait.abort(clientClosed());
    await Promise.allSettled(this.requests);
  }
}

export class Api {
  readonly http: HttpRequester;
  readonly calls: OpenCalls;
  readonly post = this.writer("post");
  readonly put = this.writer("put");

  constructor(http: HttpRequester, calls = new OpenCalls()) {
    this.calls = calls;
    this.http = http;
  }

  /** Sends the fields as the query. */
  get<Name extends keyof ResponseValues>(response: Name, path: string, input: CallInput) {
    return this.calls.run(() => this.http.get(response, withQuery(path, input.fields), input.call));
  }

  delete<Name extends keyof ResponseValues>(
    response: Name,
    path: string,
    { call }: CallInput,
    overrides?: RequestOverrides,
  ) {
    return this.calls.run(() => this.http.delete(response, path, call, overrides));
  }

  /** Returns a function that sends the fields as the body, unless `overrides` has a body. */
  private writer(method: "post" | "put") {
    return <Name extends keyof ResponseValues>(
      response: Name,
      path: string,
      { fields, call }: CallInput,
      overrides?: RequestOverrides,
    ) =>
      this.calls.run(() => this.http[method](response, path, call, { body: fields, ...overrides }));
  }

  /** @param request - returns the path and input; its errors reject the listing */
  list<Name extends keyof Responses, Key extends ItemsKey<Responses[Name]>>(
    response: Name,
    key: Key,
    request: () => readonly [path: string, input: CallInput],
  ): Listing<ItemIn<Responses[Name][Key]>, Omit<Responses[Name], Key | "cursor">> {
    return createListing(async (next) => {
      const [path, { fields, call }] = request();
      const query = next === undefined ? fields : { ...fields, cursor: next };
      const body = await this.get(response, path, { fields: query, call });
      const { [key]: items, ...rest } = body as Responses[Name];
      return { items, cursor: undefined, ...rest } as never;
    });
  }
}
