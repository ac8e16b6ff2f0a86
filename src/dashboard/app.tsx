/** The root component: sign-in, layout and routing. */

import { signal } from "@preact/signals";
import { CircleHelp, LogOut, Search, TriangleAlert, WifiOff } from "lucide-preact";
import { useLayoutEffect } from "preact/hooks";
import { missingShardsText } from "../common/base/missing-shards.ts";
import { hasRole, hasToken, identity, link, missingShards, signIn, signOut } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { Jump, openJump } from "./jump.tsx";
import { LazyPage, MissingPage, preloadPages } from "./lazy-pages.tsx";
import { type MenuEntry, menu } from "./menu.ts";
import { route } from "./navigation.ts";
import { OverviewPage } from "./pages/overview.tsx";
import { NoRole, SignInPage } from "./pages/sign-in.tsx";
import { IconButton } from "./parts/basic.tsx";
import { Dialog, openDialog, Toasts } from "./parts/dialog.tsx";
import { Logo } from "./parts/logo.tsx";
import { ThemeButton } from "./parts/theme.tsx";
import { routeHref } from "./pure/route.ts";
import { completeSignIn, loadIssuers, redirectToLastIssuer } from "./session.ts";
import { watchKeys } from "./shortcuts.ts";
import { healthIssues, pollError, summary, watchSummary } from "./summary.ts";

/** "loading" until the user's identity is known. */
const start = signal<"loading" | "ready">("loading");
const retryMs = 1_000;

async function begin(): Promise<void> {
  link.value = route.value.query["link"] ?? null;
  if (link.value !== null) {
    start.value = "ready";
    return;
  }
  await completeSignIn();
  try {
    await signIn(null);
  } catch (thrown) {
    const isRejected = thrown instanceof ApiError && thrown.status === 401;
    if (!isRejected) {
      setTimeout(begin, retryMs);
      return;
    }
    await loadIssuers();
    if (await redirectToLastIssuer()) return;
  }
  start.value = "ready";
}

void begin();
watchSummary();
watchKeys();
preloadPages();

export function App() {
  if (start.value === "loading") return <div class="loading" role="status" aria-label="Loading" />;
  if (link.value !== null) return <Linked />;
  if (identity.value === null) return <SignInPage />;
  if (identity.value.roles.length === 0) return <NoRole who={identity.value} />;
  return (
    <>
      <button type="button" class="skip" onClick={skip}>
        Skip to content
      </button>
      <Side />
      <div class="page">
        <Top />
        {pollError.value && <ConnectionBanner error={pollError.value} />}
        {missingShards.value.length > 0 && <MissingShardsBanner shards={missingShards.value} />}
        <main id="content" tabIndex={-1}>
          <Page />
        </main>
      </div>
      <Jump />
      <Dialog />
      <Toasts />
    </>
  );
}

/** The task of a share link. No other page can be shown. */
const linkedId = route.value.path[1] ?? "";

/** The page that a share link opens. */
function Linked() {
  return (
    <div class="page">
      <header class="top">
        <Logo />
        <ThemeButton />
      </header>
      <main id="content">
        <LazyPage page="tasks" name={linkedId} />
      </main>
    </div>
  );
}

/** Moves the focus past the menu. An anchor link would overwrite the route in the fragment. */
function skip(): void {
  document.getElementById("content")?.focus();
}

const isAllowed = ({ roles }: MenuEntry): boolean => roles.some(hasRole);

function Side() {
  const here = route.value.path[0] ?? "";
  const problems = healthIssues.value.filter(({ kind }) => kind === "problem").length;
  return (
    <nav class="side" aria-label="Pages">
      <a class="home" href={routeHref([])} aria-label="QuorumQ, overview">
        <Logo />
      </a>
      <ul>
        {menu.filter(isAllowed).map(({ path, title, icon: Icon, key }) => (
          <li key={path}>
            <a
              href={routeHref(path === "" ? [] : [path])}
              aria-current={here === path ? "page" : undefined}
              title={`${title} (g ${key})`}
            >
              <Icon size={17} aria-hidden="true" />
              <span>{title}</span>
              {path === "" && problems > 0 && (
                <span class="badge">
                  {problems}
                  <span class="hidden"> problems</span>
                </span>
              )}
            </a>
          </li>
        ))}
      </ul>
    </nav>
  );
}

function Top() {
  const who = identity.value;
  return (
    <header class="top">
      <button type="button" class="jump-button" onClick={openJump}>
        <Search size={15} aria-hidden="true" />
        <span>Go to a queue or task</span>
        <kbd>Ctrl K</kbd>
      </button>
      <span class="who">
        {hasToken() && who && (
          <span class="soft">
            {who.subject} <span class="tenant">{who.tenant}</span>
          </span>
        )}
        <IconButton icon={CircleHelp} label="Keyboard shortcuts" onClick={showKeys} />
        <ThemeButton />
        {hasToken() && <IconButton icon={LogOut} label="Sign out" onClick={signOut} />}
      </span>
    </header>
  );
}

function MissingShardsBanner({ shards }: { readonly shards: readonly number[] }) {
  return (
    <p class="lost" role="alert">
      <TriangleAlert size={16} aria-hidden="true" />
      <span>{`Counts and lists are incomplete: ${missingShardsText(shards)}.`}</span>
    </p>
  );
}

/** Warns that the data is stale, and links to the other nodes. */
function ConnectionBanner({ error }: { readonly error: ApiError }) {
  const isUnreachable = error.code === "unreachable";
  const others = (summary.value?.nodes ?? []).filter(({ http, reachable }) => {
    return reachable && http !== "" && new URL(http).origin !== location.origin;
  });
  return (
    <p class="lost" role="alert">
      <WifiOff size={16} aria-hidden="true" />
      <span>{isUnreachable ? "This node is not responding. Retrying." : error.message}</span>
      {isUnreachable &&
        others.map(({ id, http }) => (
          <a key={id} href={`${http}/${location.hash}`}>
            {`Go to ${id}`}
          </a>
        ))}
    </p>
  );
}

export function showKeys(): void {
  const keys = [
    ["Ctrl K", "Go to a queue, task or page"],
    ["/", "Search on the page"],
    ...menu.filter(isAllowed).map(({ key, title }) => [`g ${key}`, title]),
  ];
  openDialog({
    title: "Keyboard shortcuts",
    action: "Close",
    isInfo: true,
    fields: (
      <dl class="keys">
        {keys.map(([key, text]) => (
          <div key={key}>
            <dt>
              <kbd>{key}</kbd>
            </dt>
            <dd>{text}</dd>
          </div>
        ))}
      </dl>
    ),
    run: () => Promise.resolve(""),
  });
}

function Page() {
  const [page = "", name] = route.value.path;
  // A layout effect, because a later one would steal the focus from a user who keeps typing.
  useLayoutEffect(() => {
    // Screen readers then announce the new page.
    document.querySelector<HTMLElement>("h1")?.focus({ preventScroll: true });
    // On a narrow screen, the menu scrolls horizontally.
    const here = document.querySelector(".side li [aria-current]");
    here?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [page, name]);
  const entry = menu.find(({ path }) => path === page);
  if (entry === undefined || !isAllowed(entry)) return <MissingPage />;
  return page === "" ? <OverviewPage /> : <LazyPage page={page} name={name} />;
}
