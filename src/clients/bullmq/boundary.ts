/** What happens to every call on its way from BullMQ into the backend, and back. */
import { type BackendCall, parameters } from "./arguments.ts";
import { outcomeUnknown } from "./fail-fast.ts";
import type { Outages } from "./outages.ts";
import { inBullTerms } from "./refusals.ts";

type Method = (...args: never) => Promise<unknown>;

const calls = Object.entries(parameters).map(
  ([name, rules]) => [name as BackendCall, Object.entries(rules)] as const,
);

/** Each job of an add is one write, so its error already says whether it has taken effect. */
const isAtomic = (name: BackendCall) => name === "addJob" || name === "addJobs";

/** Makes the backend's methods convert their arguments, time out, and fail in BullMQ's terms. */
export function guardCalls(backend: Record<BackendCall, Method>, outages: Outages): void {
  for (const [name, rules] of calls) {
    const method = backend[name].bind(backend) as (...args: unknown[]) => Promise<unknown>;
    backend[name] = async (...args: unknown[]) => {
      for (const [i, [parameter, convert]] of rules.entries()) {
        args[i] = convert(args[i], parameter);
      }
      const { responses } = outages;
      try {
        return await outages.withTimeout(method(...args));
      } catch (error) {
        // `waitUntilFinished` would leave a rejection unhandled, which ends the process.
        if (name === "isFinished" && args[1]) return [-1, (error as Error).message];
        // The outage may have begun between two writes of the call.
        if (outages.isRefusal(error) && outages.responses > responses && !isAtomic(name)) {
          throw outcomeUnknown(error.message, error);
        }
        throw inBullTerms(error, name);
      }
    };
  }
}
