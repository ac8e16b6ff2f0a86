/**
 * The steps of signing in to the dashboard through a token issuer (server/auth/sign-in.ts). These routes
 * belong to the dashboard, not to the API. They require no token, because the user has none yet.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { toQueueError } from "../../../common/api/wire-errors.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { SignIn } from "../../auth/sign-in.ts";
import { type HttpContext, sendError, sendJson } from "./context.ts";

/** A sign-in step. `field` returns a string from the request body by name. */
type Step = (signIn: SignIn, field: (name: string) => string) => Promise<unknown>;

const steps: Readonly<Record<string, Step>> = {
  begin: (signIn, field) => signIn.begin(field("issuer"), pageOf(field("page"))),
  finish: (signIn, field) =>
    signIn.finish(field("issuer"), {
      callbackQuery: field("callbackQuery"),
      state: field("state"),
      nonce: field("nonce"),
      verifier: field("verifier"),
      page: field("page"),
    }),
  renew: (signIn, field) => signIn.renew(field("issuer"), field("refreshToken")),
  end: (signIn, field) => signIn.end(field("issuer"), field("refreshToken")),
};

export function addSignIn(app: FastifyInstance, context: HttpContext): void {
  const { signIn, rates } = context.deps;
  if (signIn === undefined) return;

  app.get("/dashboard/sign-in", (_request, reply) => {
    sendJson(reply, 200, JSON.stringify({ issuers: signIn.offers() }));
  });

  for (const [name, step] of Object.entries(steps)) {
    const handle = (request: FastifyRequest, reply: FastifyReply): void => {
      const run = async () => step(signIn, readerOf(request.body));
      run().then(
        (found) => sendJson(reply, 200, JSON.stringify(found)),
        (thrown) => {
          const error = toQueueError(thrown);
          context.logs.rejections.write("sign-in failed", { step: name, reason: error.message });
          sendError(context, { request, reply }, error);
        },
      );
    };
    const onRequest = (request: FastifyRequest, _reply: FastifyReply, done: () => void): void => {
      rates?.admitAddress(request.ip, Number(request.headers["content-length"]) || 0);
      done();
    };
    app.post(`/dashboard/sign-in/${name}`, { onRequest }, handle);
  }
}

/** @throws QueueError invalid_argument */
function readerOf(body: unknown): (name: string) => string {
  let fields: unknown = null;
  try {
    fields = Buffer.isBuffer(body) ? JSON.parse(body.toString("utf8")) : null;
  } catch {
    // Reported below.
  }
  if (typeof fields !== "object" || fields === null) {
    throw new QueueError("invalid_argument", "a JSON object is required");
  }
  const values = fields as Readonly<Record<string, unknown>>;
  return (name) => {
    const value = Object.hasOwn(values, name) ? values[name] : undefined;
    if (typeof value === "string" && value.length <= constants.signInChars) return value;
    const text = `${name} must be a string of at most ${constants.signInChars} characters`;
    throw new QueueError("invalid_argument", text, { field: name });
  };
}

/**
 * Validates the redirect URL. The issuer only redirects to it if it is registered for the
 * dashboard.
 */
function pageOf(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : null;
  const isPage = url !== null && /^https?:$/u.test(url.protocol) && !/[?#]/u.test(text);
  if (isPage) return text;
  throw new QueueError("invalid_argument", "page must be the dashboard's address", {
    field: "page",
  });
}
