/**
 * Dashboard sign-in with the OpenID Connect authorization code flow and PKCE. The node exchanges
 * the code for tokens, so the browser talks only to its own node and the client may have a secret.
 *
 * Nodes keep no state between the steps. The browser carries it, so any node can handle the next
 * step.
 */
import { decodeJwt } from "jose";
import type * as OAuth from "oauth4webapi";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { Authenticator } from "./authenticator.ts";
import type { Issuer, SignInClient } from "./issuers.ts";

export interface SignInDeps {
  readonly authenticator: Pick<Authenticator, "prepare" | "authenticate" | "issuers">;
  readonly clock: Clock;
  /** Fetches a JSON document. Rejects with a user-readable Error. */
  readonly readJson: (url: string) => Promise<unknown>;
  /** Sends a request to an issuer. Rejects with a user-readable Error. */
  readonly fetch: (url: string, request: IssuerRequest) => Promise<Response>;
}

export interface IssuerRequest {
  readonly method: "POST";
  readonly headers: Readonly<Record<string, string>>;
  readonly body: string;
}

/** The state that the browser keeps while the user is on the issuer's page. */
export interface SignInStart {
  /** Where to send the browser. */
  readonly url: string;
  readonly state: string;
  readonly nonce: string;
  readonly verifier: string;
}

/** What the browser sends after the redirect back from the issuer. */
export interface SignInCallback extends Omit<SignInStart, "url"> {
  /** The query string that the issuer appended to the redirect URL. */
  readonly callbackQuery: string;
  /** The redirect URL that was passed to `begin`. */
  readonly page: string;
}

export interface SignedIn {
  /** The bearer token for the API. */
  readonly token: string;
  readonly endsInSeconds: number;
  /** Empty if the issuer provides none. */
  readonly refreshToken: string;
}

/**
 * All methods reject with QueueError. `overloaded` and `issuer_unavailable` are transient; the
 * others say what to fix.
 */
export class SignIn {
  private readonly deps: SignInDeps;
  private readonly servers = new Map<
    string,
    { server: OAuth.AuthorizationServer; readMs: number }
  >();
  private running = 0;

  constructor(deps: SignInDeps) {
    this.deps = deps;
  }

  /** Returns the issuers that offer sign-in. */
  offers(): readonly { readonly issuer: string; readonly label: string }[] {
    return this.deps.authenticator.issuers().flatMap(({ issuer, signIn }) => {
      return signIn === null ? [] : [{ issuer, label: signIn.label }];
    });
  }

  /** @param page - the dashboard's URL as the browser sees it, regardless of proxies */
  begin(issuer: string, page: string): Promise<SignInStart> {
    return this.step(issuer, async ({ oauth, client: { clientId, scope, parameters }, server }) => {
      const verifier = oauth.generateRandomCodeVerifier();
      const state = oauth.generateRandomState();
      const nonce = oauth.generateRandomNonce();
      const url = new URL(server.authorization_endpoint as string);
      const required = {
        response_type: "code",
        client_id: clientId,
        redirect_uri: page,
        scope,
        state,
        nonce,
        code_challenge: await oauth.calculatePKCECodeChallenge(verifier),
        code_challenge_method: "S256",
      };
      for (const [name, value] of Object.entries({ ...parameters, ...required })) {
        url.searchParams.set(name, value);
      }
      return { url: url.href, state, nonce, verifier };
    });
  }

  finish(
    issuer: string,
    { callbackQuery, state, nonce, verifier, page }: SignInCallback,
  ): Promise<SignedIn> {
    return this.step(issuer, async (session) => {
      const { oauth, server, self, options, client } = session;
      const query = new URLSearchParams(callbackQuery);
      const parameters = oauth.validateAuthResponse(server, self, query, state);
      const response = await withSecret(session, (secret) =>
        oauth.authorizationCodeGrantRequest(
          server,
          self,
          secret,
          parameters,
          page,
          verifier,
          options,
        ),
      );
      const isOpenId = client.scope.split(" ").includes("openid");
      const expected = isOpenId ? { expectedNonce: nonce, requireIdToken: true } : {};
      const tokens = await oauth.processAuthorizationCodeResponse(server, self, response, expected);
      return this.choose(session, tokens);
    });
  }

  /** Obtains a new token before the current one expires. */
  renew(issuer: string, refreshToken: string): Promise<SignedIn> {
    return this.step(issuer, async (session) => {
      const { oauth, server, self, options } = session;
      const response = await withSecret(session, (secret) =>
        oauth.refreshTokenGrantRequest(server, self, secret, refreshToken, options),
      );
      const tokens = await oauth.processRefreshTokenResponse(server, self, response);
      return this.choose(session, { refresh_token: refreshToken, ...tokens });
    });
  }

  /**
   * Revokes the refresh token.
   * @returns the issuer's logout URL, or "" if it has none
   */
  end(issuer: string, refreshToken: string): Promise<{ readonly url: string }> {
    return this.step(issuer, async (session) => {
      const { oauth, server, self, options, client } = session;
      if (refreshToken !== "" && server.revocation_endpoint !== undefined) {
        await withSecret(session, (secret) =>
          oauth.revocationRequest(server, self, secret, refreshToken, options),
        );
      }
      if (server.end_session_endpoint === undefined) return { url: "" };
      const url = new URL(server.end_session_endpoint);
      url.searchParams.set("client_id", client.clientId);
      return { url: url.href };
    });
  }

  private async step<T>(name: string, action: (session: IssuerSession) => Promise<T>): Promise<T> {
    const found = this.deps.authenticator.issuers().find(({ issuer, signIn }) => {
      return issuer === name && signIn !== null;
    });
    const client = found?.signIn;
    if (!client) throw new QueueError("not_found", "no sign-in with this issuer is configured");
    if (this.running >= constants.concurrentSignIns) {
      throw new QueueError("overloaded", "too many concurrent sign-ins: try again");
    }
    this.running++;
    try {
      return await action(await this.open(found, client));
    } catch (thrown) {
      throw toSignInError(thrown, client.label);
    } finally {
      this.running--;
    }
  }

  private async open(issuer: Issuer, client: SignInClient): Promise<IssuerSession> {
    const server = await this.serverOf(issuer, client);
    // Loaded on demand, because most nodes never need it.
    const oauth = await import("oauth4webapi");
    const send = async (url: string, request: IssuerRequest): Promise<Response> => {
      const { method, headers, body } = request;
      try {
        return await this.deps.fetch(url, { method, headers, body: String(body) });
      } catch (error) {
        throw unreachable(client.label, error);
      }
    };
    return {
      oauth,
      server,
      client,
      self: { client_id: client.clientId, [oauth.clockTolerance]: issuer.skewSeconds },
      options: {
        [oauth.customFetch]: send as never,
        // Configuration validation allows plain HTTP only for loopback, or if plaintext is
        // permitted.
        [oauth.allowInsecureRequests]: client.discoveryUrl.startsWith("http:"),
      },
    };
  }

  /**
   * Returns the issuer's discovery document. The cached one is used while the issuer is
   * unreachable.
   */
  private async serverOf(
    { issuer }: Issuer,
    { discoveryUrl, label }: SignInClient,
  ): Promise<OAuth.AuthorizationServer> {
    const nowMs = this.deps.clock.monotonicMs();
    const known = this.servers.get(discoveryUrl);
    if (known !== undefined && nowMs - known.readMs < constants.keysFreshMs) return known.server;
    try {
      const server = (await this.deps.readJson(discoveryUrl)) as OAuth.AuthorizationServer;
      if (server?.issuer !== issuer) {
        throw new Error(
          `${discoveryUrl} belongs to another issuer: ${JSON.stringify(server?.issuer)}`,
        );
      }
      for (const name of ["authorization_endpoint", "token_endpoint"] as const) {
        if (!URL.canParse(String(server[name]))) throw new Error(`${discoveryUrl} has no ${name}`);
      }
      this.servers.set(discoveryUrl, { server, readMs: nowMs });
      return server;
    } catch (error) {
      if (known !== undefined) return known.server;
      throw unreachable(label, error);
    }
  }

  /**
   * Picks the token that this node accepts. With some issuers, only the ID token is a JWT or has
   * the right audience.
   */
  private async choose({ client }: IssuerSession, tokens: Partial<Tokens>): Promise<SignedIn> {
    const { authenticator, clock } = this.deps;
    const rejections: string[] = [];
    let transient: QueueError | null = null;
    for (const name of ["access_token", "id_token"] as const) {
      const token = tokens[name];
      if (token === undefined) continue;
      try {
        await authenticator.prepare(token);
        authenticator.authenticate(token, "known");
        const { exp = 0 } = decodeJwt(token);
        const endsInSeconds = Math.max(0, exp - Math.floor(clock.wallMs() / 1000));
        return { token, endsInSeconds, refreshToken: tokens.refresh_token ?? "" };
      } catch (thrown) {
        // Some issuers never publish the keys of their access tokens. The ID token may still be
        // valid.
        if (thrown instanceof QueueError && thrown.code === "issuer_unavailable")
          transient = thrown;
        rejections.push(`${name}: ${thrown instanceof Error ? thrown.message : thrown}`);
      }
    }
    if (transient !== null) throw transient;
    const text = `${client.label} has signed you in, but this node accepts none of its tokens (${rejections.join("; ")}). Check the node's auth.issuersFile`;
    throw new QueueError("permission_denied", text);
  }
}

type Tokens = Pick<OAuth.TokenEndpointResponse, "access_token" | "id_token" | "refresh_token">;

/** Everything needed for a request to the issuer. */
interface IssuerSession {
  readonly oauth: typeof OAuth;
  readonly server: OAuth.AuthorizationServer;
  readonly client: SignInClient;
  /** The client in the library's format. */
  readonly self: OAuth.Client;
  readonly options: OAuth.TokenEndpointRequestOptions;
}

/**
 * Tries both client authentication methods. Some issuers support only one and do not advertise
 * which.
 */
async function withSecret(
  { oauth, client: { clientSecret } }: IssuerSession,
  send: (secret: OAuth.ClientAuth) => Promise<Response>,
): Promise<Response> {
  if (clientSecret === "") return send(oauth.None());
  const response = await send(oauth.ClientSecretBasic(clientSecret));
  return response.status === 401 ? send(oauth.ClientSecretPost(clientSecret)) : response;
}

function unreachable(label: string, error: unknown): QueueError {
  const reason = error instanceof Error ? error.message : String(error);
  // Remove the address, which may be internal: unauthenticated callers see this message.
  const detail = reason.replace(/ [\w.:[\]-]+:\d+$/u, "");
  return new QueueError("issuer_unavailable", `${label} is unreachable: ${detail}`, {
    cause: error,
  });
}

/** The fields of a library error or of an issuer's error response. */
interface Failure {
  readonly message?: string;
  readonly code?: string;
  /** As in RFC 6749. */
  readonly error?: string;
  readonly error_description?: string;
  readonly cause?: { readonly now?: number; readonly claims?: Readonly<Record<string, number>> };
}

function toSignInError(thrown: unknown, label: string): QueueError {
  if (thrown instanceof QueueError) return thrown;
  const { message, code, error, error_description: why, cause } = (thrown ?? {}) as Failure;
  const detail = [error, why].filter(Boolean).join(": ");
  const deny = (text: string) => new QueueError("permission_denied", text, { cause: thrown });
  if (error === "invalid_grant") {
    const text = `${label} does not accept this sign-in any more (${detail}): sign in again`;
    return new QueueError("unauthenticated", text, { cause: thrown });
  }
  if (error === "invalid_client" || error === "unauthorized_client") {
    return deny(
      `${label} does not accept the dashboard as its client (${detail}): see signIn in auth.issuersFile`,
    );
  }
  if (error !== undefined) return deny(`${label} did not sign you in (${detail})`);
  if (code === "OAUTH_JWT_TIMESTAMP_CHECK_FAILED") {
    const seconds = Math.abs((cause?.now ?? 0) - (cause?.claims?.["iat"] ?? 0));
    return deny(`the clocks of this node and of ${label} differ by ${seconds} s: synchronize them`);
  }
  return deny(`${label} sent an invalid response: ${message}`);
}
