/**
 * Makes the unique key of a new task its owner. The task goes to the shard that its key hashes to, or to
 * the one that its queue requires.
 */

import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import { shardOfTaskId } from "../../../common/base/task/id.ts";
import { fairnessKeyIn } from "../../../common/base/task/metadata.ts";
import { ownerIn } from "../../../common/base/task/owner.ts";
import { keepsKeyOrder } from "../../../common/base/task/queue-settings.ts";
import {
  keepsExisting,
  type UniqueRule,
  uniqueOutcomes,
} from "../../../common/base/task/unique.ts";
import { type CreateHandler, invalidPriorityMessage } from "../../router/create-batch.ts";
import { keyedTaskId } from "../../router/keyed-ids.ts";
import { withUniqueOptions } from "./commands.ts";

const heldError = new QueueError("idempotency_conflict", "another task holds the unique key", {
  field: "uniqueKey",
});
const priorityError = new QueueError("invalid_argument", invalidPriorityMessage, {
  field: "priority",
});
const orderedKeyError = new QueueError(
  "invalid_argument",
  "key: is not allowed for unique tasks, because the queue is ordered or feeds one that is",
  { field: "key" },
);

export const uniqueCreateHandler: CreateHandler = {
  field: "unique",
  assign(deps, tenant, { queue, unique, metadata }, rules) {
    const rule = unique as UniqueRule;
    // A task has only one owner.
    const field = ownerIn(rules)?.field;
    if (field) {
      const text = `${field}: is not allowed for unique tasks; use an idempotency key instead`;
      return new QueueError("invalid_argument", text, { field });
    }
    // The task cannot be stored in the home shard of its `key`.
    if (
      fairnessKeyIn(metadata) !== "" &&
      keepsKeyOrder(queue, (q) => deps.queueSettings(tenant, q))
    ) {
      return orderedKeyError;
    }
    const shard = homeOfUniqueKey(tenant, queue, rule.key, deps.shardCount);
    return { id: rule.key, rules: rulesOf(rules, rule), shard };
  },
  report(results, item, code, number) {
    if (code === errorCodes.idempotency_conflict.number) results.fail(item, item + 1, heldError);
    else if (code === errorCodes.invalid_argument.number)
      results.fail(item, item + 1, priorityError);
    else results.codes[item] = code;
    if (code !== 0 || !results.outcomes) return;
    const outcome = uniqueOutcomes[number - 1];
    results.outcomes[item] = outcome;
    if (keepsExisting(outcome)) results.duplicates[item] = 1;
    else results.accepted++;
  },
};

export function homeOfUniqueKey(
  tenant: string,
  queue: string,
  key: string,
  shardCount: number,
): number {
  if (shardCount === 1) return 0;
  return shardOfTaskId(keyedTaskId(tenant, `$unique/${queue}/${key}`), 0, shardCount);
}

/** The last call of `withUniqueOptions`. Consecutive tasks usually differ only in their keys. */
let last: { own: Buffer | null; rule: UniqueRule; rules: Buffer } | null = null;

function rulesOf(own: Buffer | null, rule: UniqueRule): Buffer {
  if (last?.own !== own || !hasSameOptions(last.rule, rule))
    last = { own, rule, rules: withUniqueOptions(own, rule) };
  return last.rules;
}

function hasSameOptions(a: UniqueRule, b: UniqueRule): boolean {
  return (
    a.scope === b.scope &&
    a.windowMs === b.windowMs &&
    a.onDuplicate === b.onDuplicate &&
    a.maxDelayMs === b.maxDelayMs
  );
}
