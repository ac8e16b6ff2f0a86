/** Request and response schemas of elections. */
import Type, { Optional } from "typebox";
import {
  apiField,
  errorCodeField,
  exampleTime,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";

const { boolean, count, label, list, string } = apiField;

export const electionField = naming("coordination", apiField.name("Name of the election"));
const election = electionField;
const candidate = plain(
  label(
    constants.candidateChars,
    "Name of the candidate; must never be reused, so include a random part",
  ),
);
export const safeRange = { minimum: 0, maximum: Number.MAX_SAFE_INTEGER };

export const holdSeconds = Optional(
  apiField.number(`Lease duration in seconds; default ${constants.holdSeconds}`, {
    minimum: constants.holdSecondsMin,
    maximum: constants.holdSecondsMax,
  }),
);
export const watchSeconds = Optional(
  apiField.number("Seconds to wait for a change; default 0", {
    minimum: 0,
    maximum: constants.electionWaitSecondsMax,
  }),
);

export function batchOf<P extends Type.TProperties>(description: string, item: P) {
  return apiField.batch(strictObject(item), constants.electionItems, description);
}

export const campaignBody = strictObject({
  elections: batchOf("The elections to enter or renew", {
    election,
    candidate,
    ttlSeconds: holdSeconds,
    value: Optional(
      plain(
        Type.String({
          maxLength: constants.electionValueBytes,
          description: "A value to publish, such as the candidate's address",
        }),
      ),
    ),
  }),
});

export const resignBody = strictObject({
  elections: batchOf("The elections to leave", { election, candidate }),
});

export const watchElectionsBody = strictObject({
  elections: batchOf("The elections to watch", {
    election,
    version: Optional(apiField.integer("The last version seen; default 0", safeRange)),
    notificationsAfter: Optional(
      apiField.integer("Also return notifications with a higher number than this", safeRange),
    ),
  }),
  waitSeconds: watchSeconds,
});

export const notifyBody = strictObject({
  channel: plain(label(constants.candidateChars, "Selects the holder's handler")),
  payload: apiField.raw("Input for the handler"),
  id: Optional(plain(label(constants.candidateChars, "Deduplicates retries of this request"))),
  ephemeral: Optional(boolean("Discard the notification if the election has no holder")),
});

export const settleNotificationsBody = strictObject({
  token: apiField.fencingToken("Fencing token of the holder's term"),
  notifications: batchOf("The notifications to settle", {
    number: apiField.integer("Sequence number of the notification", safeRange),
    error: Optional(
      plain(apiField.nonEmpty(constants.reasonBytes, "Why the handler failed permanently")),
    ),
  }),
});

const holderFields = {
  holder: Optional(string("The elected candidate; absent if there is none")),
  token: count("Fencing token of the holder's term, which increases with every term; 0 if none"),
  value: string("The value that the holder published, or empty"),
  isDeposed: boolean("True if an admin has ended the term; the holder must stop"),
};
const version = count("Increases whenever the holder, the value or the state changes");
const exampleHolder = {
  election: "reports",
  holder: "app-1:17~9f0c2a51b3e4",
  token: 45056,
  isDeposed: false,
  value: "app-1:8000",
  version: 45056,
};
const exampleElection = {
  ...exampleHolder,
  since: exampleTime,
  candidates: [{ candidate: "app-2:17~0b7d11c9a2f0", value: "app-2:8000" }],
  notifications: 0,
  failedNotifications: 0,
};

const notificationSchema = namedObject("Notification", {
  number: count("Sequence number within the election"),
  channel: string("The channel to which the notification was sent"),
  payload: apiField.json("The payload as it was sent"),
  error: Optional(string("Why the handler failed permanently")),
});

export const campaignResultsSchema = namedObject(
  "CampaignResults",
  {
    elections: list(
      Type.Union([
        namedObject("Candidacy", {
          election,
          isHolder: boolean("True if the candidate holds the election"),
          ...holderFields,
          version,
          retryAfterMs: Optional(
            count("Milliseconds until the next try; if absent, watch for changes"),
          ),
        }),
        Type.Object({ election, code: errorCodeField, error: string("Why this item failed") }),
      ]),
      "One result per election, in request order",
    ),
  },
  { elections: [{ ...exampleHolder, isHolder: true }] },
);

export const resignedSchema = namedObject(
  "Resigned",
  { resigned: count("Number of terms that ended") },
  { resigned: 1 },
);

export const electionSchema = namedObject(
  "Election",
  {
    election,
    ...holderFields,
    since: Optional(apiField.time("When the term began")),
    version,
    candidates: list(
      Type.Object({ candidate: string("Name of the candidate"), value: string("Its value") }),
      "The waiting candidates",
    ),
    notifications: count("Number of notifications that await a handler"),
    failedNotifications: count("Number of notifications whose handler failed"),
  },
  exampleElection,
);

export const electionPageSchema = namedObject(
  "Elections",
  {
    elections: list(electionSchema, "Ordered by name"),
    cursor: nextCursorField,
    missingShards: missingShardsField,
  },
  { elections: [exampleElection] },
);

export const changedElectionsSchema = namedObject(
  "ChangedElections",
  {
    elections: list(
      namedObject("ChangedElection", {
        ...electionSchema.properties,
        newNotifications: Optional(
          list(notificationSchema, "The notifications after `notificationsAfter`"),
        ),
      }),
      "The elections that changed; empty if the wait timed out",
    ),
  },
  { elections: [exampleElection] },
);

export const notifiedSchema = namedObject(
  "Notified",
  { kept: boolean("False if the notification was ephemeral and the election has no holder") },
  { kept: true },
);

export const notificationListSchema = namedObject(
  "Notifications",
  { notifications: list(notificationSchema, "In the order in which they were sent") },
  { notifications: [{ number: 7, channel: "refresh", payload: { id: 3 } }] },
);

export const settledNotificationsSchema = namedObject(
  "SettledNotifications",
  { settled: count("Number of notifications that this request settled") },
  { settled: 1 },
);

export const deposedSchema = namedObject(
  "Deposed",
  { deposed: boolean("Always true") },
  { deposed: true },
);

export const retriedNotificationsSchema = namedObject(
  "RetriedNotifications",
  { retried: count("Number of notifications that await a handler again") },
  { retried: 2 },
);
