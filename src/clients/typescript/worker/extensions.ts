/** Passes a worker's tasks through the codec and the middleware of its client. */
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { utf8Bytes } from "../host.ts";
import { type Extensions, runHooks } from "../middleware.ts";
import { conclude, type HandlerOutcome } from "../steps/conclusion.ts";
import type { Departure } from "../steps/link.ts";
import { decodeBytes, encodeStored, type ValueCodec } from "../values/codec.ts";
import { checkValue } from "../values/encoding.ts";
import type { LeasedTask } from "./leased-task.ts";
import { type TaskSettlement, unstorableResultError } from "./worker-task.ts";

/** Decodes the payload and the results of the dependencies. @throws QuorumQError internal */
export function decodeTask(codec: ValueCodec | undefined, task: ReceivedTask): ReceivedTask {
  const payload = decodeBytes(codec, task.payload, "payload", task.queue);
  if (task.results === null) return payload === task.payload ? task : { ...task, payload };
  const results = task.results.map((one) => ({
    ...one,
    result: one.result && decodeBytes(codec, one.result, "result", undefined),
  }));
  return { ...task, payload, results };
}

/** Encodes the result of a settlement. @throws QuorumQError invalid_argument for a completion */
export function encodeSettlement(
  codec: ValueCodec,
  queue: string,
  settlement: TaskSettlement,
): TaskSettlement {
  if (!("result" in settlement) || !settlement.result?.length) return settlement;
  try {
    return {
      ...settlement,
      result: utf8Bytes(encodeStored(codec, settlement.result, "result", queue).json),
    };
  } catch (error) {
    if (settlement.kind === "complete") throw error;
    // The failure matters more than its result.
    return { ...settlement, result: null };
  }
}

/**
 * Runs a handler and its cleanup inside the hooks. The handler of a task that is given up never ends, so the
 * hooks then end without it.
 */
export async function executeWithHooks(
  hooks: Extensions["execute"],
  held: LeasedTask,
  handle: () => unknown,
): Promise<HandlerOutcome> {
  const execution = { task: held.workerTask, isSuspended: false };
  const last = async () => {
    const { hasThrown, value } = await new Promise<HandlerOutcome>((resolve) => {
      held.onLeave = (departure) => {
        execution.isSuspended = departure.kind === "suspend" || departure.kind === "handBack";
        resolve(outcomeOfDeparture(departure));
      };
      const end = (outcome: HandlerOutcome) =>
        held.steps?.local ? conclude(held.steps.local, outcome) : outcome;
      void outcomeOf(handle).then(end).then(resolve);
    });
    if (hasThrown) throw value;
    try {
      // The hooks would otherwise miss this failure.
      checkValue(value, "result");
    } catch (error) {
      throw unstorableResultError(error);
    }
    return value;
  };
  const run = () => runHooks(hooks, execution, last);
  return outcomeOf(() => (held.span ? held.span.run(run) : run()));
}

async function outcomeOf(call: () => unknown): Promise<HandlerOutcome> {
  try {
    return { hasThrown: false, value: await call() };
  } catch (value) {
    return { hasThrown: true, value };
  }
}

function outcomeOfDeparture(departure: Departure): HandlerOutcome {
  if (departure.kind === "error") return { hasThrown: true, value: departure.error };
  const retry = departure.kind === "suspend" ? departure.retry : null;
  return { hasThrown: retry !== null, value: retry?.error };
}
