/**
 * Lazily loads all pages except the overview: after the overview is painted, or as soon as the user
 * opens another page.
 */
import { effect, signal } from "@preact/signals";
import { afterPaint } from "./after-paint.ts";
import { route } from "./navigation.ts";
import { Button, Loading } from "./parts/basic.tsx";
import { routeHref } from "./pure/route.ts";
import { summary } from "./summary.ts";

const pages = signal<typeof import("./pages/all.ts") | null>(null);
const isMissing = signal(false);
let isRequested = false;

export function preloadPages(): void {
  effect(() => {
    const isWanted = summary.value !== null || route.value.path.length > 0;
    if (!isWanted || isRequested) return;
    isRequested = true;
    if (route.value.path.length > 0) load();
    else afterPaint(load);
  });
}

function load(): void {
  import("./pages/all.ts").then(
    (all) => {
      pages.value = all;
    },
    () => {
      isMissing.value = true;
    },
  );
}

/** @param name - the queue, task, schedule, workflow or batch to show; omitted for the list */
export function LazyPage({ page, name }: { readonly page: string; readonly name?: string }) {
  const all = pages.value;
  if (all === null) return isMissing.value ? <LoadFailure /> : <Loading error={null} />;
  const List = all.listPages[page];
  const Named = all.namedPages[page];
  if (name === undefined && List) return <List />;
  if (name !== undefined && Named) return <Named key={name} name={name} />;
  return <MissingPage />;
}

/** Shown if the bundle failed to load. Its file names change when the node is upgraded. */
function LoadFailure() {
  return (
    <div class="nothing" role="alert">
      <h1 tabIndex={-1}>This page did not load</h1>
      <p>The node may have been upgraded, or did not respond.</p>
      <Button variant="main" onClick={() => location.reload()}>
        Reload
      </Button>
    </div>
  );
}

export function MissingPage() {
  return (
    <div class="nothing">
      <h1>This page does not exist, or your token has no access to it</h1>
      <a href={routeHref([])}>Go to the overview</a>
    </div>
  );
}
