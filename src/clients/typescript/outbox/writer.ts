/** `enqueue` and `enqueueMany` with `tx`: does all that a plain call does before it sends, and writes rows. */

import { constants } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { checkOptions } from "../check-options.ts";
import { asQuorumQError } from "../error-text.ts";
import { clientClosed, QuorumQError } from "../errors.ts";
import { sizeError } from "../grpc/size-limits.ts";
import { base64Text, isUint8Array } from "../host.ts";
import type { HttpRequester } from "../http/request.ts";
import { type EnqueueItem, encodeOptions, itemOptionNames } from "../producer/create-input.ts";
import { type SendSpan, SendSpans } from "../producer/spans.ts";
import { declarationJson } from "../tasks/declaration.ts";
import type { BoundTask, TaskDefinition, UntypedTask } from "../tasks/definition.ts";
import type { HandleOwner } from "../tasks/handle.ts";
import { intercept, sealed } from "../tasks/outgoing.ts";
import { isBoundTask, prepareItem } from "../tasks/prepare.ts";
import { isThenable } from "../tasks/validate.ts";
import { ClientTracer, type TracingOptions } from "../tracing.ts";
import { EncodedPayload, invalidValue, valueJson } from "../values/encoding.ts";
import type { Database } from "./drivers.ts";
import type { RowHints, RowOptions } from "./format.ts";
import { ClientOutboxHandle, type OutboxKey } from "./handle.ts";
import { type Insert, inTransaction, type NewRow, statementCharsMax } from "./insert.ts";

type AnyTask = BoundTask | UntypedTask;
type Item = EnqueueItem & { readonly sdk?: RowHints };

/** How long a transaction waits for the server's size limit, in ms. */
const sizeRequestMs = 1000;
const noBytes = new Uint8Array(0);

export class OutboxWriter {
  private readonly owner: HandleOwner;
  private readonly spans: SendSpans | null;
  /** The JSON that publishes each ordered definition. */
  private readonly declarations = new WeakMap<TaskDefinition, string>();

  /** The queues to which it has written tasks whose order matters. */
  readonly orderedQueues = new Set<string>();
  private readonly http: HttpRequester | undefined;

  /** @param http - reaches the cluster, if there is only one */
  constructor(owner: HandleOwner, tracing: TracingOptions | undefined, http?: HttpRequester) {
    this.http = http;
    this.owner = owner;
    this.spans = tracing ? new SendSpans(new ClientTracer(tracing), owner.effects.timers) : null;
  }

  /** Validates all tasks, and then writes them with one statement. @throws as `inTransaction` does */
  async write(tx: Database, tasks: readonly AnyTask[], signal: AbortSignal | undefined) {
    const { extensions, calls } = this.owner;
    if (calls.isClosed) throw clientClosed();
    signal?.throwIfAborted();
    const prepared: (Item | Promise<Item>)[] = [];
    try {
      for (const task of tasks) prepared.push(this.prepare(task));
    } catch (error) {
      await Promise.allSettled(prepared);
      throw error;
    }
    const isImmediate =
      extensions.enqueue.length === 0 &&
      !prepared.some((item) => isThenable(item) || mayBeLarge(item));
    const kinds = tasks.map((task) => (isBoundTask(task) ? task.definition : task.queue));
    const written = await inTransaction(tx, isImmediate, (insert) => {
      const send = (items: readonly Item[]) => this.insert(items, insert);
      if (isImmediate) return send(prepared as Item[]);
      return Promise.all(prepared).then((items) => intercept(extensions, "enqueue", items, send));
    });
    return kinds.map(
      (kind, i) => new ClientOutboxHandle(this.owner, kind, written[i] as OutboxKey),
    );
  }

  private prepare(task: AnyTask): Item | Promise<Item> {
    const { extensions } = this.owner;
    const given = prepareItem(task, extensions.hidesValues);
    const item = isThenable(given) ? given.then(this.check) : this.check(given);
    if (!isBoundTask(task) || !task.definition.queue.ordered) return item;
    const declare = (own: Item, definition: string) => {
      this.declarations.set(task.definition, definition);
      return { ...own, sdk: { ...own.sdk, definition } };
    };
    const known = this.declarations.get(task.definition);
    if (known !== undefined && !isThenable(item)) return declare(item, known);
    const declaration = known ?? declarationJson(task.definition, extensions);
    return Promise.all([item, declaration]).then((both) => declare(...both));
  }

  /** Returns a copy of the item that later changes of the payload do not affect. */
  private readonly check = (given: EnqueueItem): Item => {
    const item: { -readonly [Name in keyof Item]: Item[Name] } = checkOptions(
      given,
      itemOptionNames,
    );
    const { payload } = item;
    if (item.batchId !== undefined)
      throw invalidValue(
        "batchId",
        "cannot be used with tx, because the batch could close before the task exists",
      );
    if (item.onDuplicate === "reject")
      throw invalidValue("onDuplicate", "reject cannot be reported to a call with tx; use keep");
    const filled = payload instanceof EncodedPayload ? payload.filled : [];
    const isEncoded = this.owner.extensions.codec !== undefined || undefined;
    if (item.idempotencyKey !== undefined && (isEncoded || filled.length > 0))
      item.sdk = { isEncoded, filled };
    item.payload = isUint8Array(payload)
      ? Uint8Array.from(payload)
      : new EncodedPayload(valueJson(payload, "payload"), filled);
    return item;
  };

  private async insert(items: readonly Item[], insert: Insert): Promise<OutboxKey[]> {
    const queue = items.every((item) => item.queue === items[0]?.queue) ? items[0]?.queue : "";
    const span = this.spans?.join(queue ?? "") ?? null;
    const keys = items.map(({ idempotencyKey, uniqueKey }) =>
      uniqueKey === undefined ? (idempotencyKey ?? `outbox:${crypto.randomUUID()}`) : "",
    );
    const rows = items.map((item, i) => this.rowOf(item, keys[i] as string, span));
    if (rows.reduce((sum, row) => sum + row[1].length + row[2].length, 0) > statementCharsMax) {
      const text = `tasks: must have at most ${statementCharsMax} characters in one call with tx`;
      throw new QuorumQError("payload_too_large", text);
    }
    if (items.some(mayBeLarge)) await this.checkSizes(rows, items);
    if (span) this.spans?.track(rows, span, rows.length);
    try {
      await insert(rows);
      return items.map(({ idempotencyKey: own, payload }, i) => ({
        idempotencyKey: keys[i] as string,
        payload: own === undefined ? undefined : payload,
      }));
    } catch (error) {
      this.spans?.failed(rows, asQuorumQError(error));
      throw error;
    } finally {
      this.spans?.finished(rows, "");
    }
  }

  private rowOf(item: Item, key: string, span: SendSpan | null): NewRow {
    const { queue, payload, sdk, ...given } = sealed(this.owner.extensions, item);
    const { clock } = this.owner.effects;
    const { shared } = encodeOptions(queue, given, itemOptionNames, clock, () => noBytes).task;
    const options: { -readonly [Name in keyof RowOptions]: RowOptions[Name] } =
      span?.optionsOf(given) ?? given;
    if (key !== "") options.idempotencyKey = key;
    if (options.runAt !== undefined) options.runAt = formatTime(shared.runAtMs as number);
    const isBase64 = isUint8Array(payload);
    const json = isBase64 ? `"${base64Text(payload)}"` : valueJson(payload, "payload");
    options.sdk = isBase64 ? { ...sdk, isBase64 } : sdk;
    if (sdk?.definition || options.onDuplicate === "replace") this.orderedQueues.add(queue);
    return [queue, json, JSON.stringify(options)];
  }

  /** Asks the server for its limit if a payload exceeds the default. Without a response, the relay decides. */
  private async checkSizes(rows: readonly NewRow[], items: readonly Item[]): Promise<void> {
    let bytesMax: number | undefined;
    for (const [i, [queue, json]] of rows.entries()) {
      const { payload } = items[i] as Item;
      const bytes = isUint8Array(payload) ? payload.length : Buffer.byteLength(json);
      if (bytes <= constants.payloadBytes) continue;
      const call = { timeoutMs: sizeRequestMs };
      const rules = bytesMax ? undefined : this.http?.call("getQueueRules", [queue], { call });
      bytesMax ??= (await rules?.catch(() => undefined))?.payloadBytes ?? constants.payloadBytesMax;
      if (bytes > bytesMax) throw sizeError("payload", bytes, bytesMax);
    }
  }
}

/** A character has up to three bytes, and a codec may add a third. */
function mayBeLarge({ payload }: Item): boolean {
  const length = isUint8Array(payload) ? payload.length : (payload as EncodedPayload).json.length;
  return 5 * length > constants.payloadBytes;
}
