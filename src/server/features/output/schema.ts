import Type, { Optional } from "typebox";
import { apiField, namedObject, plain, strictObject } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";

const part = "The part of the output that the text belongs to";
const replaces = "Whether the earlier text of that part is discarded";

export const appendOutputBody = strictObject({
  leaseToken: apiField.token("The lease token that the claim returned"),
  text: apiField.raw("A string, or the form that a codec has given it"),
  part: Optional(
    plain(
      Type.String({ maxLength: constants.outputPartChars, description: `${part}; default: ""` }),
    ),
  ),
  replaces: Optional(apiField.boolean(replaces)),
  position: Optional(
    apiField.count("Where the output must end, so that a repeated request appends nothing"),
  ),
});

export const outputAppendedSchema = namedObject(
  "OutputAppended",
  { position: apiField.count("Where the output ends now") },
  { position: 44 },
);

export const taskOutputSchema = namedObject(
  "TaskOutput",
  {
    chunks: apiField.list(
      Type.Object({
        part: apiField.string(part),
        replaces: apiField.boolean(replaces),
        text: apiField.json("The text, as it was appended"),
      }),
      "In the order in which they were appended",
    ),
    position: apiField.count("The position after these chunks"),
    hasMore: apiField.boolean("Whether to read again from `position` at once"),
    isComplete: apiField.boolean("Whether the task has finished, and these are its last chunks"),
  },
  {
    chunks: [{ part: "", replaces: false, text: "Hello" }],
    position: 44,
    hasMore: false,
    isComplete: true,
  },
);
