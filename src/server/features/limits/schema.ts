/** Request and response schemas of concurrency and rate limits. */
import Type, { Optional } from "typebox";
import {
  apiField,
  missingShardsField,
  namedObject,
  nextCursorField,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { limitRanges } from "../../../common/base/limit-rules.ts";

const { count, integer, list, number, string } = apiField;
const { concurrency, rate, periodSeconds, burst } = limitRanges;

const ruleFields = {
  concurrency: Optional(integer("Maximum number of leased tasks; 0 stops all claims", concurrency)),
  rate: Optional(integer("Maximum number of tasks, or their total cost, started per period", rate)),
  periodSeconds: Optional(number("Length of the period in seconds; default 1", periodSeconds)),
  burst: Optional(integer("How much of the rate may start at once; default: all of it", burst)),
};

export const setLimitBody = strictObject({
  ...ruleFields,
  keyConcurrency: Optional(
    integer("Like `concurrency`, for each fairness key separately", concurrency),
  ),
  keyRate: Optional(integer("Like `rate`, for each fairness key separately", rate)),
  keyPeriodSeconds: Optional(
    number("The period of `keyRate` in seconds; default 1", periodSeconds),
  ),
  keyBurst: Optional(integer("Like `burst`, for each fairness key separately", burst)),
});

export const setLimitKeyBody = strictObject({
  ...ruleFields,
  forSeconds: Optional(
    number("Seconds until the override expires; 0 (default) means never", {
      minimum: 0,
      maximum: constants.delaySecondsMax,
    }),
  ),
});

const usageFields = {
  running: count("Number of tasks that are leased now"),
  used: count("Number of rate permits used in the last period"),
  full: apiField.boolean("True if the next task has to wait"),
};

const overrideSchema = namedObject("LimitKeyOverride", {
  ...ruleFields,
  expiresAt: Optional(apiField.time("When the override expires; absent for the permanent one")),
});

export const limitKeySchema = namedObject("LimitKey", {
  fairnessKey: string("The fairness key"),
  ...ruleFields,
  expiresAt: Optional(apiField.time("When the last override expires; absent if one is permanent")),
  overrides: list(overrideSchema, "The permanent override, then the others by expiry"),
  ...usageFields,
});

export const limitSchema = namedObject("Limit", {
  name: string("Name of the limit"),
  ...setLimitBody.properties,
  ...usageFields,
  waiting: count("Number of ready tasks in the limit's queues"),
  queues: list(Type.String(), "The queues to which the limit applies"),
  keys: list(limitKeySchema, "The keys that have an override"),
  missingShards: missingShardsField,
});

export const limitPageSchema = namedObject("LimitPage", {
  limits: list(limitSchema, "Ordered by name"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});
