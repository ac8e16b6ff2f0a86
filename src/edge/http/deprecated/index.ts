/**
 * Serves the old names of names.ts. A request is translated before it is validated and authorized,
 * so schemas, rights and handlers see only the current names. A response is translated last.
 *
 * - Under /v1/codeq, every response has only the old names, and the paths that have always been
 *   served there ignore the current names in requests.
 * - Elsewhere, a request with an old path, name or User-Agent gets the old names in addition to the
 *   current ones, the old values, and a `Deprecation` header.
 */
import type { FastifyReply, FastifyRequest, RouteOptions } from "fastify";
import { runInSteps } from "../../../router/scheduled-work.ts";
import type { HttpContext } from "../context.ts";
import type { RouteHooks, RouteSpec } from "../route.ts";
import {
  deprecationDate,
  type OldNames,
  oldCommonNames,
  oldRoutes,
  oldUserAgent,
} from "./names.ts";
import { type CurrentNames, RequestTranslator, translateError } from "./requests.ts";
import { type ResponseRules, ResponseTranslator, translationStepChars } from "./responses.ts";

type Values = Readonly<Record<string, unknown>>;

interface MountedRoute {
  readonly options: RouteHooks;
  readonly declared: RouteSpec;
  readonly prefix: string;
  readonly context: HttpContext;
}

/** Returns the old names of the fields of a route's body, which the JSON reader must keep. */
export function oldFieldsOf({ endpoint }: RouteSpec): string[] {
  const namesIn = (names: OldNames = {}): string[] =>
    Object.values(names).flatMap(({ oldName = [], fields }) => [oldName, namesIn(fields)].flat());
  return namesIn(oldRoutes[endpoint]?.body);
}

/** Adds the old names to the registrations of a route under one prefix, and adds its old path. */
export function withOldNames(
  current: readonly RouteOptions[],
  route: MountedRoute,
): RouteOptions[] {
  const { prefix, declared } = route;
  const routes = current.map(({ url }) => translating(route, url, false));
  const path = oldRoutes[declared.endpoint]?.path;
  if (path !== undefined && prefix !== "" && routes.every(({ url }) => url !== prefix + path)) {
    routes.push(translating(route, prefix + path, true));
  }
  return routes;
}

function translating(route: MountedRoute, url: string, isOldPath: boolean): RouteOptions {
  const { options, declared, prefix, context } = route;
  const { path, params, query, body, response } = oldRoutes[declared.endpoint] ?? {};
  const isCodeq = prefix === "/v1/codeq";
  // No codeQ client uses a renamed path, and ignoring a filter there would widen a bulk change.
  const isRenamed = path !== undefined && url !== prefix + path;
  const current = !isCodeq ? "strict" : isRenamed ? "lenient" : "ignored";
  const queries = new RequestTranslator({ ...oldCommonNames, ...query }, current);
  const bodies = body && new RequestTranslator(body, current);
  const names = { request: { ...oldCommonNames, ...params, ...query, ...body }, response };
  const markAsOld = (request: FastifyRequest, reply: FastifyReply): OldCaller => {
    if (request.oldCaller === null) {
      request.oldCaller = new OldCaller(names, current);
      if (!isCodeq) reply.header("deprecation", deprecationDate);
    }
    return request.oldCaller as OldCaller;
  };
  /** Translates the query or the body, and keeps the original for error messages. */
  const translate = (request: FastifyRequest, reply: FastifyReply, part: "query" | "body") => {
    const sent = request[part] as Values;
    request[part] = (part === "query" ? queries : bodies)?.translate(sent) ?? sent;
    if (request[part] !== sent) markAsOld(request, reply)[part] = sent;
  };
  const hooks: RouteOptions = {
    ...options,
    url,
    onRequest(request, reply, done) {
      if (isCodeq || isOldPath || isOldClient(request, context)) markAsOld(request, reply);
      if (request.url.includes("?")) translate(request, reply, "query");
      options.onRequest.call(this, request, reply, done);
    },
    onSend(request, reply, payload, done) {
      const caller = request.oldCaller as OldCaller | null;
      if (caller === null) done(null, payload);
      else caller.respond(context, reply, payload, done);
    },
  };
  if (bodies && options.preValidation) {
    hooks.preValidation = [
      options.preValidation,
      (request, reply, done) => {
        translate(request, reply, "body");
        done();
      },
    ];
  }
  return hooks;
}

function isOldClient({ headers }: FastifyRequest, { options }: HttpContext): boolean {
  const agent = headers["user-agent"] ?? "";
  return (
    agent.startsWith(oldUserAgent) || options.legacyUserAgents.some((one) => agent.startsWith(one))
  );
}

/** A request whose response must use the old names. */
class OldCaller {
  /** The query and the body as they were sent, if they were translated. */
  query: Values | null = null;
  body: Values | null = null;
  private readonly names: { readonly request: OldNames; readonly response: OldNames | undefined };
  private readonly keepsCurrent: boolean;
  private readonly readsCurrent: boolean;

  constructor(names: OldCaller["names"], current: CurrentNames) {
    this.names = names;
    this.keepsCurrent = current === "strict";
    this.readsCurrent = current !== "ignored";
  }

  translateEvent(json: string): string {
    const rules = { keepsCurrent: this.keepsCurrent, translateFailure: String };
    return new ResponseTranslator(json, rules).translate(this.names.response ?? {});
  }

  /** Passes the translated body of a response to `done`; a long one after several time slices. */
  respond(
    { deps }: HttpContext,
    { request, statusCode }: FastifyReply,
    payload: unknown,
    done: (error: Error | null, payload?: unknown) => void,
  ): void {
    const { response } = this.names;
    const isBytes = Buffer.isBuffer(payload);
    const isObject = isBytes
      ? payload[0] === 123
      : typeof payload === "string" && payload[0] === "{";
    if (!isObject) {
      done(null, payload);
      return;
    }
    const json = payload as string | Buffer;
    const rules: ResponseRules = {
      keepsCurrent: this.keepsCurrent,
      translateFailure: (text) => this.translateFailure(request, text),
    };
    if (statusCode >= 400) {
      done(null, rules.translateFailure(json.toString()));
    } else if (response === undefined) {
      done(null, json);
    } else if (json.length <= translationStepChars) {
      done(null, new ResponseTranslator(json.toString(), rules).translate(response));
    } else {
      // Latin-1 keeps the bytes as they are, and needs no decoding.
      const encoding = isBytes ? "latin1" : "utf8";
      const parts: Buffer[] = [];
      const steps = new ResponseTranslator(json.toString(encoding), rules).translateInSteps(
        response,
        (part) => parts.push(Buffer.from(part, encoding)),
      );
      runInSteps(deps.router.scheduler, request.identity?.tenant ?? "", steps).then(
        () => done(null, Buffer.concat(parts)),
        done,
      );
    }
  }

  private translateFailure({ query, body }: FastifyRequest, json: string): string {
    const parsed = this.body ?? (Buffer.isBuffer(body) ? null : (body as Values | undefined));
    const sent = this.readsCurrent ? { ...(this.query ?? (query as Values)), ...parsed } : {};
    return JSON.stringify(translateError(JSON.parse(json), this.names.request, sent));
  }
}
