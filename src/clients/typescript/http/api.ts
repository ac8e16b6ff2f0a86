/**
 * What the namespaces of a client share: each call checks its options, sends them as the query or
 * body of a request, and is known to `close`.
 */

import { type Operations, operations } from "../../../common/api/generated/operations.ts";
import { applyChange, checkOptions, type InSeconds } from "../check-options.ts";
import { clientClosed, invalidArgument } from "../errors.ts";
import { type Extensions, noExtensions } from "../middleware.ts";
import { orAborted } from "../retry.ts";
import { encodeStored, type ValueKind } from "../values/codec.ts";
import { decodeRecords } from "../values/records.ts";
import { formatTimeInput, operationPath } from "./encode.ts";
import { createListing, type Listing } from "./listing.ts";
import type {
  CallInput,
  HttpRequester,
  OperationId,
  RecordOf,
  RequestOverrides,
} from "./request.ts";
import type { CallOptions, TimeInput } from "./types/common.ts";

/** The fields of an operation's request. */
type RequestOf<Id extends OperationId> = Operations[Id]["request"];

/** What an application may pass to a call: fields of its request, and the options of every call. */
type OptionsOf<Id extends OperationId> = (Partial<RequestOf<Id>> & CallOptions) | undefined;

/**
 * Checks the options of a call against the fields of its operation, and formats their times.
 * @param others - the fields that are no options, because the call has other arguments for them
 * @throws QuorumQError invalid_argument
 */
export function inputOf<Id extends OperationId>(
  id: Id,
  given: OptionsOf<Id>,
  others: readonly string[] = [],
): CallInput<InSeconds<Partial<RequestOf<Id>>>> {
  const { fields: names, times } = operations[id];
  const { fields, call } = splitOptions(
    given,
    names.filter((name) => !others.includes(name)),
  );
  for (const name of times) fields[name] = formatTimes(name, fields[name]);
  if (typeof fields["leaseToken"] === "number") fields["leaseToken"] = String(fields["leaseToken"]);
  return { fields: fields as never, call };
}

function formatTimes(name: string, value: unknown): unknown {
  if (Array.isArray(value)) return value.map((time) => formatTimeInput(name, time));
  return value === undefined ? undefined : formatTimeInput(name, value as TimeInput);
}

/**
 * Checks the options of a call.
 * @param names - all options besides `timeoutMs` and `abortSignal`
 * @throws QuorumQError invalid_argument
 */
export function splitOptions(
  given: CallOptions | undefined,
  names: readonly string[],
): CallInput<Record<string, unknown>> {
  const known = new Set([...names, "timeoutMs", "abortSignal"]);
  const { timeoutMs, abortSignal, ...fields } = checkOptions<CallOptions>(given, known);
  if (timeoutMs !== undefined && !(typeof timeoutMs === "number" && timeoutMs >= 0)) {
    throw invalidArgument("timeoutMs: must be a number, 0 or more");
  }
  return { fields, call: { timeoutMs, abortSignal } };
}

/** Checks the options of a call that has no others than `timeoutMs` and `abortSignal`. */
export function callOf(given: CallOptions | undefined): CallInput {
  return splitOptions(given, []);
}

/**
 * Checks an argument that holds the fields of a request. A program may edit a record and send it
 * back, so the read-only fields of a record are dropped.
 * @throws QuorumQError invalid_argument
 */
export function checkRequest<Id extends OperationId>(id: Id, given: RequestOf<Id>, path?: string) {
  const { fields, readOnly } = operations[id];
  const isRecord = readOnly.length > 0 && readOnly.every((name) => name in Object(given));
  const own = isRecord ? without(given, readOnly) : given;
  return checkOptions(own as RequestOf<Id>, new Set(fields), path);
}

function without(record: object, names: readonly string[]): object {
  return Object.fromEntries(Object.entries(record).filter(([name]) => !names.includes(name)));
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
    return await this.track(call());
  }

  /** Lets `close` wait for a call that has already been accepted. */
  async track<Value>(promise: Promise<Value>): Promise<Value> {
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
  readonly extensions: Extensions;

  constructor(http: HttpRequester, extensions = noExtensions, calls = new OpenCalls()) {
    this.extensions = extensions;
    this.calls = calls;
    this.http = http;
  }

  /** Calls an operation with the options as its fields. See `HttpRequester.call`. */
  async call<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    options: OptionsOf<Id>,
    overrides?: RequestOverrides,
  ): Promise<RecordOf<Id>> {
    return this.send(id, parameters, inputOf(id, options), overrides);
  }

  /** Like `call`, for options that have been checked. */
  send<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    input: CallInput,
    overrides?: RequestOverrides,
  ): Promise<RecordOf<Id>> {
    return this.calls.run(() => this.request(id, parameters, input, overrides));
  }

  /** Like `send`, for a caller that is known to `close`. It decodes the values in the response. */
  async request<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    input: Partial<CallInput>,
    overrides?: RequestOverrides,
  ): Promise<RecordOf<Id>> {
    return decodeRecords(
      await this.http.call(id, parameters, input, overrides),
      this.extensions.codec,
    );
  }

  /**
   * Returns a value for an existing task as the codec stores it. The codec needs the task's queue, which costs
   * a request.
   */
  async encodeFor(
    task: string | { readonly idempotencyKey?: string },
    kind: ValueKind,
    value: unknown,
    call: CallOptions,
  ): Promise<unknown> {
    const { codec } = this.extensions;
    if (codec === undefined || value === undefined || value === null) return value;
    const { queue } = await (typeof task === "string"
      ? this.http.call("getTask", [task], { call })
      : this.http.call("getTaskByIdempotencyKey", [], { fields: task, call }));
    return encodeStored(codec, value, kind, queue);
  }

  /** Like `send`, for a long poll, which `close` aborts. */
  poll<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    { fields, call }: CallInput,
    overrides?: RequestOverrides,
  ): Promise<RecordOf<Id>> {
    return this.calls.wait(call.abortSignal, (abortSignal) =>
      this.request(id, parameters, { fields, call: { ...call, abortSignal } }, overrides),
    );
  }

  /** Like `call`, for a request whose fields are an argument of their own. */
  async submit<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    request: RequestOf<Id>,
    options: CallOptions | undefined,
    overrides?: RequestOverrides,
  ): Promise<RecordOf<Id>> {
    const fields = checkRequest(id, request);
    return this.send(id, parameters, { ...callOf(options), fields }, overrides);
  }

  /**
   * Changes the settings of an object without overwriting a concurrent change.
   * @param change - receives null if the object does not exist
   */
  async update<Id extends "setLimit" | "setQueue">(
    id: Id,
    name: string,
    change: (current: never) => RequestOf<Id> | PromiseLike<RequestOf<Id>>,
    options: CallOptions | undefined,
  ): Promise<RecordOf<Id>> {
    const { call } = callOf(options);
    const next = async (record: unknown) => {
      const omitted = [...operations[id].readOnly, "warnings", "missingShards"];
      const current = record && without(record, omitted);
      return checkRequest(
        id,
        await orAborted(applyChange(change, current as never), call.abortSignal),
      );
    };
    const path = operationPath(id, [name]);
    return (await this.calls.run(() => this.http.update(path, next, call))) as RecordOf<Id>;
  }

  /** Calls an operation for each page of a list. Invalid options reject the listing. */
  list<Id extends OperationId, Key extends ItemsKey<RecordOf<Id>>>(
    id: Id,
    key: Key,
    parameters: readonly string[],
    options: OptionsOf<Id>,
  ): Listing<ItemIn<RecordOf<Id>[Key]>, Omit<RecordOf<Id>, Key | "cursor">> {
    return createListing(async (next) => {
      const { fields, call } = inputOf(id, options);
      // A cursor includes what remains of an offset.
      const query = next === undefined ? fields : { ...fields, cursor: next, offset: undefined };
      const page = await this.send(id, parameters, { fields: query, call });
      const { [key]: items, ...rest } = page as Record<Key, unknown>;
      return { items, cursor: undefined, ...rest } as never;
    });
  }
}
