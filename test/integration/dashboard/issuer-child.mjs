/**
 * A certified OpenID Connect server on loopback, in which any login and password are accepted.
 * The login is both the subject and a group.
 *
 *   node issuer-child.mjs <port> <address of the dashboard>
 */
import { Provider } from "../../../.ci/tools/oidc-provider.mjs";

const [port, page] = process.argv.slice(2);
const issuer = `http://127.0.0.1:${port}`;
const provider = new Provider(issuer, {
  clients: [
    {
      client_id: "dashboard",
      client_secret: "a secret & more",
      redirect_uris: [page],
      grant_types: ["authorization_code", "refresh_token"],
    },
  ],
  claims: { openid: ["sub"], groups: ["groups"] },
  conformIdTokenClaims: false,
  features: { revocation: { enabled: true } },
  issueRefreshToken: () => true,
  findAccount: (_context, id) => ({
    accountId: id,
    claims: () => ({ sub: id, groups: [id] }),
  }),
  // Short, so that a page must renew its token soon.
  ttl: {
    IdToken: 4,
    AccessToken: 60,
    Grant: 600,
    Interaction: 600,
    Session: 600,
    RefreshToken: 600,
  },
});
provider.listen(Number(port), "127.0.0.1", () => console.log("ready"));
