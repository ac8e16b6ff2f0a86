/** HTTP routes of a task's output. The task's event stream carries it too. */

import { apiField } from "../../../common/api/schemas/common.ts";
import { exampleClaimedTask } from "../../../common/api/schemas/tasks.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { unfinishedStates } from "../../../common/base/task/state.ts";
import { fieldTooLarge, leaseTokenOf, requestedId } from "../../edge/http/fields.ts";
import { JsonText, routeFactory, routeTags } from "../../edge/http/route.ts";
import { readVisibleTask, taskParameter } from "../../edge/http/routes/read.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { appendOutputBody, outputAppendedSchema, taskOutputSchema } from "./schema.ts";
import type { OutputService } from "./service.ts";

const route = routeFactory<OutputService>(routeTags.tasks, taskParameter);

export const outputRoutes = [
  route({
    id: "appendOutput",
    endpoint: "POST /tasks/:id/output",
    summary: "Append a chunk to the output of a leased task",
    role: "worker",
    scope: "codeq:heartbeat",
    body: appendOutputBody,
    nestedRawFields: ["text"],
    example: { leaseToken: exampleClaimedTask.leaseToken, text: "Hello", position: 0 },
    bodyBytes: constants.outputChunkBytes + constants.httpEnvelopeBytes,
    response: [200, outputAppendedSchema, "The chunk is stored"],
    async handle(call) {
      const { leaseToken, text, part = "", replaces = false, position = null } = call.body;
      if (text.to - text.from > constants.outputChunkBytes)
        throw fieldTooLarge("text", constants.outputChunkBytes);
      // JSON has line breaks only between its tokens.
      const json = text.bytes.toString("utf8", text.from, text.to).replace(/[\r\n]/gu, "");
      if (json === "null") throw fieldError("text", "is required and must not be null");
      const line = Buffer.from(
        `{"part":${JSON.stringify(part)},"replaces":${replaces},"text":${json}}\n`,
      );
      const chunk = { token: leaseTokenOf(leaseToken), position, line };
      return { position: await call.service.append(call.tenant, requestedId(call), chunk) };
    },
  }),
  route({
    id: "getOutput",
    endpoint: "GET /tasks/:id/output",
    summary: "Get the next chunks of a task's output",
    role: "any",
    link: "events",
    query: { position: apiField.count("The `position` of the last response; default: 0") },
    response: [200, taskOutputSchema, "About 32 KiB of chunks"],
    async handle(call) {
      const { position: from = "0" } = call.query;
      if (!/^\d{1,9}$/u.test(from)) throw fieldError("position", "must be a number of bytes");
      const id = requestedId(call);
      const { tenant, state } = await readVisibleTask(call, id);
      const { chunks, position, hasMore } = await call.deps.taskHistory.readOutput(
        tenant,
        id,
        Number(from),
      );
      const list = chunks.map(({ json }) => json).join();
      const isComplete = !hasMore && !unfinishedStates.includes(state);
      const rest = JSON.stringify({ position, hasMore, isComplete }).slice(1);
      return new JsonText(`{"chunks":[${list}],${rest}`);
    },
  }),
];
