/**
 * Serves a route as an operation of codeQ. A request is translated before it is validated and
 * authorized, so schemas, rights and handlers see only native names. A response is translated last.
 */
import type { FastifyReply, RouteOptions } from "fastify";
import { runSliced } from "../../../router/scheduled-work.ts";
import type { HttpContext } from "../context.ts";
import type { RouteHooks } from "../route.ts";
import { type CodeqOperation, parameterSpellings, type Spellings } from "./operations.ts";
import { translateError, translateRequest } from "./requests.ts";
import { ResponseTranslator, translationSliceChars } from "./responses.ts";

type Done = (error: Error | null, payload?: unknown) => void;

/** Returns the hooks of a route with the translations of `operation` added. */
export function withCodeqNames(
  hooks: RouteHooks,
  { body, response }: CodeqOperation,
  context: HttpContext,
): Omit<RouteOptions, "url"> {
  const requestNames = { ...parameterSpellings, ...body };
  const translateFailure = (json: string) =>
    JSON.stringify(translateError(JSON.parse(json), requestNames));
  const translating: Omit<RouteOptions, "url"> = {
    ...hooks,
    onSend(_request, reply, payload, done) {
      if (!isJsonObject(payload)) done(null, payload);
      else if (reply.statusCode >= 400) done(null, translateFailure(payload.toString()));
      else if (response === undefined) done(null, payload);
      else translateResponse(context, reply, payload, { response, translateFailure }, done);
    },
  };
  if (body && hooks.preValidation) {
    translating.preValidation = [
      hooks.preValidation,
      (request, _reply, done) => {
        request.body = translateRequest(request.body, body);
        done();
      },
    ];
  }
  return translating;
}

function isJsonObject(payload: unknown): payload is string | Buffer {
  if (Buffer.isBuffer(payload)) return payload[0] === 123;
  return typeof payload === "string" && payload[0] === "{";
}

/** Passes the translated body of a response to `done`; a long one after several time slices. */
function translateResponse(
  { deps }: HttpContext,
  { request }: FastifyReply,
  json: string | Buffer,
  rules: { readonly response: Spellings; translateFailure(json: string): string },
  done: Done,
): void {
  const { response, translateFailure } = rules;
  if (json.length <= translationSliceChars) {
    done(null, new ResponseTranslator(json.toString(), translateFailure).translate(response));
    return;
  }
  // Latin-1 keeps the bytes as they are, and needs no decoding.
  const encoding = Buffer.isBuffer(json) ? "latin1" : "utf8";
  const parts: Buffer[] = [];
  const steps = new ResponseTranslator(json.toString(encoding), translateFailure).translateInSlices(
    response,
    (part) => parts.push(Buffer.from(part, encoding)),
  );
  runSliced(deps.router.scheduler, request.identity?.tenant ?? "", steps).then(
    () => done(null, Buffer.concat(parts)),
    done,
  );
}
