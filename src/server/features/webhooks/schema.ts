/** Request and response schemas of webhook secrets and worker subscriptions. */
import Type, { Optional } from "typebox";
import {
  apiField,
  namedObject,
  naming,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { taskFields } from "../../../common/base/task/fields.ts";

const { pattern, charsMax: maxLength } = taskFields.webhook;
const secondsMax = constants.subscriptionSecondsMax;

const ttlSeconds = Optional(
  apiField.clamped(1, secondsMax, "Seconds until the subscription expires; default 300"),
);

export const subscribeBody = strictObject({
  callbackUrl: naming(
    "callback",
    Type.String({ pattern, maxLength, description: "The URL to call" }),
  ),
  queues: Optional(
    Type.Array(apiField.queue("Name of a queue"), {
      maxItems: constants.subscriptionQueues,
      description: "The queues to watch; default: those to which the token is restricted",
    }),
  ),
  ttlSeconds,
  deliveryMode: Optional(
    apiField.oneOf(
      ["fanout", "group", "hash"],
      "Which subscriptions are called. fanout (default): all; group: one per groupId, round " +
        "robin; hash: one of all with this mode, a different one each minute",
    ),
  ),
  groupId: Optional(
    plain(apiField.nonEmpty(128, "Name of the group; required with deliveryMode group")),
  ),
  minIntervalSeconds: Optional(
    apiField.clamped(1, secondsMax, "Minimum seconds between calls; default: server setting (5)"),
  ),
});

export const renewSubscriptionBody = strictObject({ ttlSeconds });

export const subscriptionSchema = namedObject(
  "Subscription",
  {
    subscriptionId: apiField.string("ID for renewing and deleting the subscription"),
    expiresAt: apiField.time("When the subscription expires"),
  },
  { subscriptionId: "5b8f7c0e-1f63-4c0a-9f0e-0d9c6c1f2a77", expiresAt: "2026-07-23T09:30:42.000Z" },
);

export const webhookSecretSchema = namedObject(
  "WebhookSecret",
  {
    secret: apiField.string("The secret that signs the tenant's webhooks"),
    previousSecret: Optional(apiField.string("Also signs webhooks while receivers switch over")),
  },
  { secret: "whsec_QbfE2M9cSxCIp1xc/8+CmB1Pe2ZAWTPYkq6uk4V4GQM=" },
);
