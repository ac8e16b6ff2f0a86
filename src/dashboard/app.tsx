/** Who is signed in, the frame around all pages, and which page is shown. */
import { signal } from "@preact/signals";
import { CircleHelp, LogOut, Search, WifiOff } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect } from "preact/hooks";
import { hasToken, identity, link, may, signIn, signOut } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { Jump, openJump } from "./jump.tsx";
import { watchKeys } from "./keys.ts";
import { LaterPage, MissingPage, watchLater } from "./later.tsx";
import { type MenuEntry, menu } from "./menu.ts";
import { Overview } from "./pages/overview.tsx";
import { NoRole, SignIn } from "./pages/sign-in.tsx";
import { ask, Dialog, Notes } from "./parts/dialog.tsx";
import { Logo } from "./parts/logo.tsx";
import { ThemeButton } from "./parts/theme.tsx";
import { place } from "./place.ts";
import { lost, pulse, troubles, watchPulse } from "./pulse.ts";
import { addressOf } from "./pure/address.ts";
import { comeBack, leaveAsBefore, loadOffers } from "./session.ts";

/** asking: the first answer is on its way. */
const start = signal<"asking" | "asked">("asking");
const againMs = 1_000;

async function begin(): Promise<void> {
  link.value = place.value.query["link"] ?? null;
  if (link.value !== null) {
    start.value = "asked";
    return;
  }
  await comeBack();
  try {
    await signIn(null);
  } catch (thrown) {
    const isRefused = thrown instanceof ApiError && thrown.status === 401;
    if (!isRefused) {
      setTimeout(begin, againMs);
      return;
    }
    await loadOffers();
    if (await leaveAsBefore()) return;
  }
  start.value = "asked";
}

void begin();
watchPulse();
watchKeys();
watchLater();

export function App() {
  if (start.value === "asking") return <div class="loading" role="status" aria-label="Loading" />;
  if (link.value !== null) return <Linked />;
  if (identity.value === null) return <SignIn />;
  if (identity.value.roles.length === 0) return <NoRole who={identity.value} />;
  return (
    <>
      <button type="button" class="skip" onClick={skip}>
        To the content
      </button>
      <Side />
      <div class="page">
        <Top />
        {lost.value && <Lost error={lost.value} />}
        <main id="content" tabIndex={-1}>
          <Page />
        </main>
      </div>
      <Jump />
      <Dialog />
      <Notes />
    </>
  );
}

/** Of a task that a link opens: nothing else can be shown, wherever a click leads. */
const linkedId = place.value.path[1] ?? "";

/** For those who were given a link. */
function Linked() {
  return (
    <div class="page">
      <header class="top">
        <Logo />
        <ThemeButton />
      </header>
      <main id="content">
        <LaterPage page="tasks" name={linkedId} />
      </main>
    </div>
  );
}

/** For keys: past the menu. A link would need the address behind the #, which belongs to the pages. */
function skip(): void {
  document.getElementById("content")?.focus();
}

const isAllowed = ({ roles }: MenuEntry): boolean => roles.some(may);

function Side() {
  const here = place.value.path[0] ?? "";
  const problems = troubles.value.filter(({ kind }) => kind === "problem").length;
  return (
    <nav class="side" aria-label="Pages">
      <a class="home" href={addressOf([])} aria-label="QuorumQ, overview">
        <Logo />
      </a>
      <ul>
        {menu.filter(isAllowed).map(({ path, title, icon: Icon, key }) => (
          <li key={path}>
            <a
              href={addressOf(path === "" ? [] : [path])}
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
            {who.subject} <span class="tenant">{who.tenantId}</span>
          </span>
        )}
        <IconButton label="Keys" onClick={showKeys}>
          <CircleHelp size={17} aria-hidden="true" />
        </IconButton>
        <ThemeButton />
        {hasToken() && (
          <IconButton label="Sign out" onClick={signOut}>
            <LogOut size={17} aria-hidden="true" />
          </IconButton>
        )}
      </span>
    </header>
  );
}

function IconButton(props: {
  readonly label: string;
  readonly onClick: () => void;
  readonly children: ComponentChildren;
}) {
  const { label, onClick, children } = props;
  return (
    <button type="button" class="icon-button" aria-label={label} title={label} onClick={onClick}>
      {children}
    </button>
  );
}

/** The data stay on the page, marked as old; other nodes of the cluster may still answer. */
function Lost({ error }: { readonly error: ApiError }) {
  const isAway = error.code === "unreachable";
  const others = (pulse.value?.nodes ?? []).filter(({ http, reachable }) => {
    return reachable && http !== "" && new URL(http).origin !== location.origin;
  });
  return (
    <p class="lost" role="alert">
      <WifiOff size={16} aria-hidden="true" />
      <span>{isAway ? "This node does not answer. Trying again." : error.message}</span>
      {isAway &&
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
  ask({
    title: "Keys",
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
  const [page = "", name] = place.value.path;
  // Before the next key arrives: an effect after the next picture would take the focus from somebody who types on.
  useLayoutEffect(() => {
    // screen readers then read the name of the new page
    document.querySelector<HTMLElement>("h1")?.focus({ preventScroll: true });
    // on a narrow screen the menu is a line that is longer than the screen
    const here = document.querySelector(".side li [aria-current]");
    here?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [page, name]);
  const entry = menu.find(({ path }) => path === page);
  if (entry === undefined || !isAllowed(entry)) return <MissingPage />;
  return page === "" ? <Overview /> : <LaterPage page={page} name={name} />;
}
