/** Request and response schemas of definitions. */
import Type, { Optional } from "typebox";
import {
  apiField,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { queueSettingsBody } from "../../../common/api/schemas/queues.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { setLimitBody } from "../limits/schema.ts";
import { setScheduleBody } from "../schedules/schema.ts";

const definitionsPerRequest = 1000;
const schedulesPerDefinition = 32;

const { boolean, list, string } = apiField;
// `singleShard` changes only while a queue is empty, which a deployment cannot wait for.
const {
  limits,
  warnings,
  singleShard,
  keysAreExternalIds,
  eventLogSize,
  maxLeased,
  maxStarts,
  startsPeriodSeconds,
  ...settingFields
} = queueSettingsBody.properties;
const { queue, attributes, defaults, defaultMaxAttempts, ...scheduleFields } =
  setScheduleBody.properties;

const limitBody = strictObject({
  name: Optional(
    naming(
      "limit",
      apiField.name(
        "Name of a limit that queues share; default: queue:<queue>. Without other fields, it refers to an existing limit",
      ),
    ),
  ),
  ...setLimitBody.properties,
});

const scheduleBody = strictObject({
  name: plain(
    Type.String({
      pattern: "^[A-Za-z0-9_:-]{1,64}$",
      description: "The schedule is named <queue>.<name>",
    }),
  ),
  ...scheduleFields,
});

export const definitionBody = strictObject({
  queue: apiField.queue("Name of the queue"),
  settings: Optional(strictObject(settingFields)),
  limits: Optional(
    Type.Array(limitBody, { maxItems: constants.queueLimits, description: "The queue's limits" }),
  ),
  schedules: Optional(
    Type.Array(scheduleBody, {
      maxItems: schedulesPerDefinition,
      description: "The queue's schedules",
    }),
  ),
});

export const publishBody = strictObject({
  definitions: apiField.batch(definitionBody, definitionsPerRequest, "At most one per queue"),
  mode: Optional(
    apiField.oneOf(
      ["deploy", "start", "renew", "ensure"],
      "deploy (default): put them in force now; start, renew: a worker begins or continues to run them; ensure: publish only those that are new, unless their queues have the setting ordered",
    ),
  ),
});

const overrides = list(
  Type.String(),
  "What operators have changed, such as maxAttempts or schedules.report.daily.timing",
);

export const publishedSchema = namedObject("Published", {
  definitions: list(
    namedObject("PublishedDefinition", {
      queue: string("Name of the queue"),
      inForce: boolean("False while a newer version is in force"),
      overrides,
    }),
    "In the order of the request",
  ),
  renewSeconds: apiField.number("Seconds after which a worker publishes them again"),
});

export const definitionSchema = namedObject("Definition", {
  queue: string("Name of the queue"),
  version: string("A hash of what it declares; empty if it declares nothing"),
  settings: Type.Object({ ...settingFields, limits }, { description: "The declared settings" }),
  limits: list(
    Type.Object({ name: string("Name of the limit"), ...setLimitBody.properties }),
    "The declared limits",
  ),
  schedules: list(Type.String(), "The names of the declared schedules"),
  overrides,
  state: apiField.oneOf(
    ["applying", "applied", "unserved"],
    "unserved: its workers are gone, so each run of a schedule waits for the previous one",
  ),
  workerSeenAt: Optional(apiField.time("When a worker last published a version")),
  missingShards: missingShardsField,
});

export const definitionPageSchema = namedObject("DefinitionPage", {
  definitions: list(definitionSchema, "Ordered by queue"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});
