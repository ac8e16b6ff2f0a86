/** Batch requests over HTTP. Items that fail with a retryable error are sent again. */

import { QuorumQError } from "../errors.ts";
import { backoffMs, errorAfterDoubt, isAmbiguous } from "../retry.ts";
import { jsonField, requiredArray } from "./json-source.ts";
import {
  errorOfBody,
  type HttpRequester,
  type RequestObserver,
  type RequestSpec,
} from "./request.ts";
import type { CallOptions } from "./types/common.ts";

export interface BatchRequest<T> {
  readonly path: string;
  /** Name of the body field that holds the items. */
  readonly name: string;
  /** The items, each encoded as JSON. */
  readonly bodies: readonly string[];
  /** Decodes the result of a successful item. */
  read(item: unknown): T;
  isRepeatable(index: number): boolean;
  readonly observer?: RequestObserver;
  /** Whether items whose shard has no leader fail at once, so that the others need not wait. */
  readonly reportsNoLeader?: boolean;
}

/** An item's result, or its error. */
export type BatchOutcome<T> = T | QuorumQError;

/**
 * Sends a batch. If it exceeds the node's `limits.bodyBytes`, it is sent in smaller parts, in order.
 * @throws QuorumQError if the whole batch was rejected; no item has an outcome then
 */
export async function requestBatch<T>(
  requester: HttpRequester,
  options: CallOptions,
  batch: BatchRequest<T>,
): Promise<readonly BatchOutcome<T>[]> {
  const deadlineMs = requester.deadlineOf(options);
  const outcomes: BatchOutcome<T>[] = [];
  let count = batch.bodies.length;
  do {
    const from = outcomes.length;
    const bodies = batch.bodies.slice(from, from + count);
    const isRepeatable = (i: number) => batch.isRepeatable(from + i);
    // A later part must not overtake the items of an earlier one.
    const reportsNoLeader = batch.reportsNoLeader === true && count === batch.bodies.length;
    const part = { ...batch, bodies, isRepeatable, reportsNoLeader };
    try {
      outcomes.push(...(await requestPart(requester, options, part, deadlineMs)));
      if (outcomes.length < batch.bodies.length)
        batch.observer?.onFailure(timeoutError(null), true);
    } catch (error) {
      if (!(error instanceof QuorumQError)) throw error;
      const isTooLarge = error.code === "payload_too_large";
      if (isTooLarge && bodies.length > 1) count = Math.ceil(bodies.length / 2);
      else if (isTooLarge || from > 0) outcomes.push(...bodies.map(() => error));
      else throw error;
    }
  } while (outcomes.length < batch.bodies.length);
  return outcomes;
}

async function requestPart<T>(
  requester: HttpRequester,
  options: CallOptions,
  batch: BatchRequest<T>,
  deadlineMs: number,
): Promise<readonly BatchOutcome<T>[]> {
  const { clock, random } = requester.effects;
  const retryDeadlineMs = requester.retryDeadlineOf();
  const outcomes = new Array<BatchOutcome<T>>(batch.bodies.length);
  let pending = [...batch.bodies.keys()];
  for (let round = 0; pending.length > 0; round++) {
    const timeoutMs = deadlineMs - clock.monotonicMs();
    const sent = pending;
    pending = [];
    const { results, wasResent, base } = await sendRound(
      requester,
      requestOf(batch, sent),
      { ...options, timeoutMs },
      round,
    );
    let lacksLeader = false;
    for (const [i, index] of sent.entries()) {
      const error = results instanceof QuorumQError ? results : errorOfItem(results[i]);
      if (error === null) {
        outcomes[index] = batch.read(results instanceof QuorumQError ? null : results[i]);
        continue;
      }
      // The server accepts a repeated result, so `lease_lost` rules out an earlier success.
      const isOpen = (wasResent || isInDoubt(outcomes[index])) && error.code !== "lease_lost";
      outcomes[index] = isOpen ? errorAfterDoubt(error) : error;
      const isRepeatable = batch.isRepeatable(index);
      const next = requester.decideRetry({ code: error.code, attempts: round + 1, isRepeatable });
      if (batch.reportsNoLeader && error.code === "no_leader") lacksLeader = true;
      else if (!(results instanceof QuorumQError) && next !== "give up") pending.push(index);
    }
    if (lacksLeader && base !== "") requester.findLeaders(base);
    const pauseMs = backoffMs(round, random);
    const isUntouched = pending.length === batch.bodies.length && !outcomes.some(isInDoubt);
    const retried = outcomes[pending[0] ?? -1];
    if (retried instanceof QuorumQError) batch.observer?.onFailure(retried, !isUntouched);
    if (isUntouched && clock.monotonicMs() + pauseMs >= retryDeadlineMs)
      throw timeoutError(outcomes[0]);
    if (pending.length === 0 || clock.monotonicMs() + pauseMs >= deadlineMs) break;
    await requester.pause(pauseMs, options.abortSignal);
  }
  return outcomes;
}

function requestOf<T>(batch: BatchRequest<T>, indexes: readonly number[]): RequestSpec {
  const items = indexes.map((index) => batch.bodies[index]).join();
  return {
    method: "POST",
    path: batch.path,
    body: `{"${batch.name}":[${items}]}`,
    isRepeatable: indexes.every((index) => batch.isRepeatable(index)),
    changes: true,
    observer: batch.observer,
    reportsNoLeader: batch.reportsNoLeader,
  };
}

/**
 * Sends one round. An error fails the batch in the first round, and later only the remaining items.
 */
async function sendRound(
  requester: HttpRequester,
  request: RequestSpec,
  options: CallOptions,
  round: number,
): Promise<{
  readonly results: readonly unknown[] | QuorumQError;
  readonly wasResent: boolean;
  readonly base: string;
}> {
  try {
    const { body, isInDoubt: wasResent, base } = await requester.exchange(request, options);
    return { results: requiredArray(body, "results"), wasResent, base };
  } catch (error) {
    if (round > 0 && error instanceof QuorumQError)
      return { results: error, wasResent: false, base: "" };
    throw error;
  }
}

function errorOfItem(item: unknown): QuorumQError | null {
  return typeof jsonField(item, "code") === "string" ? errorOfBody(500, item) : null;
}

function timeoutError(outcome: unknown): QuorumQError {
  const reason = outcome instanceof QuorumQError ? outcome.message : "";
  return new QuorumQError("timeout", `timed out with no effect: ${reason}`, { cause: outcome });
}

export function isInDoubt(outcome: unknown): boolean {
  return outcome instanceof QuorumQError && isAmbiguous(outcome.code);
}
