/** The rules for a queue's groups, which are per-key limits and the queue's setting `ordered`. */
import { QuorumQError } from "../typescript/errors.ts";
import type { Connection } from "./connection.ts";
import { queueNameOf, valueKeys } from "./job-codec.ts";
import { changeSettings } from "./settings.ts";

/**
 * The option `group` of a `Worker` or `Queue`. The rules are stored with the queue and apply to all of
 * its workers. Changing them needs the role `admin`, for all queues unless only `ordered` changes.
 */
export interface GroupRules {
  /** The maximum number of active jobs per group. */
  readonly concurrency?: number;
  /** The maximum number of jobs that each group starts in any `duration` ms. */
  readonly limit?: { readonly max: number; readonly duration: number };
  /**
   * Whether the jobs of a group run one at a time in the order in which they were added, even through
   * retries. It applies to the jobs that are added afterward.
   */
  readonly ordered?: boolean;
}

/** Stores the rules. `concurrency` and `limit` replace each other's earlier values together. */
export async function applyGroupRules(connection: Connection, rules: GroupRules): Promise<void> {
  const { concurrency, limit, ordered } = rules;
  const name = queueNameOf(connection.queue, "groups");
  const hasLimit = concurrency !== undefined || limit !== undefined;
  if (hasLimit) await setGroupLimit(connection, name, rules);
  await changeSettings(connection, ({ limits = [], onFailure = "skip", ordered: wasOrdered }) => ({
    ...(hasLimit && !limits.includes(name) && { limits: [...limits, name] }),
    // As everywhere in BullMQ, a job that has failed for good does not hold back others.
    ...(ordered && { ordered, onFailure }),
    ...(ordered === false && wasOrdered && { ordered, onFailure: undefined }),
  }));
}

/** A process that may not set the limit continues if another one has set the same. */
async function setGroupLimit(connection: Connection, name: string, rules: GroupRules) {
  const { concurrency, limit } = rules;
  const body = {
    keyConcurrency: concurrency,
    keyRate: limit?.max,
    keyPeriodSeconds: limit && limit.duration / 1000,
  };
  const [key, value] = [valueKeys.groupLimit, JSON.stringify(body)];
  const isRecorded = (await connection.readValue(key))?.value === value;
  try {
    await connection.http.call("setLimit", [name], { fields: body });
  } catch (error) {
    const isDenied = error instanceof QuorumQError && error.code === "permission_denied";
    if (!isDenied || !isRecorded) throw error;
  }
  if (!isRecorded) await connection.run({ op: "put", key, value });
}
