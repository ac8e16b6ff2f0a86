/** The sign-in page: through a token issuer, if one is configured, or with a token. */

import { useEffect, useState } from "preact/hooks";
import { signIn, signOut } from "../api.ts";
import { ApiError } from "../api-error.ts";
import { Button } from "../parts/basic.tsx";
import { Logo } from "../parts/logo.tsx";
import type { IdentityJson } from "../pure/types.ts";
import { issuerSignOut, issuers, loadIssuers, notice, redirectToIssuer } from "../session.ts";

export function SignInPage() {
  const [error, setError] = useState("");
  const [isPending, setPending] = useState(false);
  useEffect(() => {
    void loadIssuers();
    // The back button restores the page as it was left, with its buttons disabled.
    const wake = (): void => setPending(false);
    addEventListener("pageshow", wake);
    return () => removeEventListener("pageshow", wake);
  }, []);
  const attempt = async (run: () => Promise<void>): Promise<void> => {
    setPending(true);
    setError("");
    try {
      await run();
    } catch (thrown) {
      const isUnknown = thrown instanceof ApiError && thrown.code === "unauthenticated";
      setError(
        isUnknown
          ? `The node does not know this token: ${thrown.message}.`
          : (thrown as Error).message,
      );
      setPending(false);
    }
  };
  const submit = (event: SubmitEvent): void => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    void attempt(() => signIn(String(form.get("token")).trim()));
  };
  const isTokenOnly = issuers.value.length === 0;
  const message = error || notice.value;
  return (
    <main class="sign-in">
      <form onSubmit={submit}>
        <Logo />
        <h1>Sign in</h1>
        {message !== "" && (
          <p class="failure" role="alert">
            {message}
          </p>
        )}
        {issuers.value.map(({ issuer, label }) => (
          <button
            key={issuer}
            type="button"
            class="button main"
            disabled={isPending}
            onClick={() => void attempt(() => redirectToIssuer(issuer))}
          >
            {`Sign in with ${label}`}
          </button>
        ))}
        {!isTokenOnly && <p class="or">or</p>}
        <label class="field">
          Token
          <input name="token" type="password" required autocomplete="current-password" />
        </label>
        <button type="submit" class={isTokenOnly ? "button main" : "button"} disabled={isPending}>
          {isTokenOnly ? "Sign in" : "Sign in with the token"}
        </button>
        <p class="soft">Only this tab keeps the token. You see and may do what the token allows.</p>
        <IssuerSignOut />
      </form>
    </main>
  );
}

/** Offers to sign out of the issuer, which would otherwise sign the next user in automatically. */
function IssuerSignOut() {
  const left = issuerSignOut.value;
  if (left === null) return null;
  const label = issuers.value.find(({ issuer }) => issuer === left.issuer)?.label ?? left.issuer;
  return (
    <p class="soft">
      You have left the dashboard. <a href={left.url}>{`Sign out of ${label}, too`}</a>
    </p>
  );
}

/** Shown to an authenticated user who has no role. */
export function NoRole({ who }: { readonly who: IdentityJson }) {
  return (
    <main class="sign-in">
      <div class="card">
        <Logo />
        <h1>You have no role here</h1>
        <p>
          You are signed in as <b>{who.subject}</b> of the tenant <b>{who.tenant}</b>, but your
          token gives you no role. An operator can grant you one: in <code>auth.issuersFile</code>,{" "}
          <code>rolesClaim</code> and <code>roleNames</code> say which groups have which role.
        </p>
        <Button variant="main" onClick={signOut}>
          Sign out
        </Button>
      </div>
    </main>
  );
}
