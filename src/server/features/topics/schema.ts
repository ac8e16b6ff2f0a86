/** Request and response schemas of codeQ's topics. */
import Type, { Optional } from "typebox";
import { apiField, namedObject, naming, strictObject } from "../../../common/api/schemas/common.ts";

const { integer, string, time } = apiField;

/** The handler checks the ranges, because codeQ responds to an invalid policy with 422. */
export const topicPolicyBody = strictObject({
  priorityTiers: Optional(
    apiField.list(Type.Integer(), "1 to 10 priorities, each 0 to 10, that new tasks may have"),
  ),
  maxAttempts: Optional(integer("Attempts before a task fails, 1 to 100")),
  deadLetterTopicRef: Optional(
    naming("queue", string("Queue that receives a copy of each dead letter")),
  ),
  retentionSeconds: Optional(integer("Seconds to retain finished tasks; 0: the server's setting")),
  maxConsumers: Optional(integer("Maximum number of leased tasks, up to 10,000; 0: no limit")),
});

export const exampleTopicPolicy = {
  priorityTiers: [0, 5, 9],
  maxAttempts: 5,
  deadLetterTopicRef: "payments-events-dead",
  retentionSeconds: 604_800,
  maxConsumers: 20,
};

export const topicSchema = namedObject(
  "Topic",
  {
    topicId: string("The tenant and the topic's name, joined by a dot"),
    tenantId: string("The tenant that owns the topic"),
    topicName: string("Name of the queue"),
    policy: Type.Object(topicPolicyBody.properties, {
      description: "Derived from the queue's current settings",
    }),
    version: Type.Integer({ minimum: 1, description: "Increases whenever the settings change" }),
    createdAt: time("When the queue became a topic"),
    updatedAt: time("When the settings last changed"),
  },
  {
    topicId: "acme.payments-events",
    tenantId: "acme",
    topicName: "payments-events",
    policy: exampleTopicPolicy,
    version: 1,
    createdAt: "2026-07-23T09:30:42.000Z",
    updatedAt: "2026-07-23T09:30:42.000Z",
  },
);
