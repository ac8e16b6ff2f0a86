/** `ETag`, `If-Match` and `If-None-Match` on the routes of settings (RFC 9110, section 13). */
import { apiField, plain } from "../../../common/api/schemas/common.ts";
import { absentETag, anyETag, type Precondition } from "../../../common/base/settings-etag.ts";
import type { HttpCall } from "./route.ts";
import { fieldError } from "./validation.ts";

/** The maximum number of tags in one header. */
const tagsMax = 16;
/** Proxies that compress a response mark its tag as weak, and shells drop the quotes. */
const tagPattern = /^(?:W\/)?"?([\x21\x23-\x7e]{1,128})"?$/u;

/** The headers that `preconditionOf` reads, for `RouteSpec.headers`. */
export const preconditionHeaders = {
  "If-Match": plain(
    apiField.string("Applies the change only if the current ETag is one of these; otherwise 412"),
  ),
  "If-None-Match": {
    type: "string",
    enum: [anyETag],
    description: "Applies the change only if the object does not exist; otherwise 412",
  },
};

/** @throws QueueError invalid_argument */
export function preconditionOf({ request: { headers } }: HttpCall): Precondition {
  const { "if-match": ifMatch, "if-none-match": ifNoneMatch } = headers;
  if (ifNoneMatch !== undefined) {
    if (ifNoneMatch === anyETag && ifMatch === undefined) return [absentETag];
    throw fieldError("If-None-Match", "must be *, and cannot be combined with If-Match");
  }
  const tags = ifMatch?.split(",").map((text) => tagPattern.exec(text.trim())?.[1]) ?? [];
  if (tags.length <= tagsMax && tags.every((tag) => tag !== undefined)) return tags;
  throw fieldError("If-Match", `must be * or a list of 1 to ${tagsMax} ETags`);
}

/** Sets the response's `ETag`. */
export function sendETag(call: HttpCall, tag: string): void {
  call.reply.header("etag", `"${tag}"`);
}
