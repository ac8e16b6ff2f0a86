/** Small components that all pages use. */
import { type LucideIcon, SearchX } from "lucide-preact";
import { type ComponentChildren, Fragment } from "preact";
import { useEffect } from "preact/hooks";
import { shortTaskId } from "../../common/base/task/id.ts";
import type { FailureReason } from "../../common/base/task/state.ts";
import { hasRole } from "../api.ts";
import type { ApiError } from "../api-error.ts";
import { exactTime, localTime, nameParts, plannedTime, relative } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { zonedTime } from "../pure/zones.ts";
import { now } from "./clock.ts";

const stateWords: Readonly<Record<string, string>> = {
  ready: "Ready",
  delayed: "Delayed",
  leased: "Running",
  completed: "Completed",
  failed: "Failed",
  canceled: "Canceled",
  expired: "Expired",
  waiting: "Waiting",
  removed: "Removed",
  active: "Active",
  blocked: "Blocked",
  paused: "Paused",
  finished: "Finished",
  open: "Open",
  closed: "Closed",
  purged: "Deleted",
};

export const failureReasonWords: Readonly<Record<FailureReason, string>> = {
  out_of_attempts: "Out of attempts",
  permanent: "Permanent error",
  crashed: "Worker crashed",
};

export function stateWord(state: string): string {
  return stateWords[state] ?? state;
}

/**
 * A state as a color and a label, so that it does not depend on color alone.
 * @param word - overrides the default label
 */
export function StateBadge(props: { readonly of: string; readonly word?: string }) {
  const { of: state, word } = props;
  return (
    <span class="state" data-state={state}>
      {word ?? stateWord(state)}
    </span>
  );
}

/** A relative time that updates itself; the exact time shows on hover. */
export function RelativeTime({ at }: { readonly at: string }) {
  const date = new Date(at);
  return (
    <time dateTime={at} title={`${localTime(date)} (${at})`}>
      {relative(date.getTime(), now.value)}
    </time>
  );
}

/** A time with milliseconds, so that events within one second can be ordered. */
export function ExactTime({ at }: { readonly at: string }) {
  const date = new Date(at);
  return (
    <time class="exact" dateTime={at} title={`${relative(date.getTime(), now.value)} (${at})`}>
      {exactTime(date, now.value)}
    </time>
  );
}

/**
 * A scheduled time, both absolute and relative. The local time shows on hover.
 * @param zone - an IANA time zone; default: the browser's
 */
export function PlannedTime({ at, zone }: { readonly at: string; readonly zone?: string }) {
  const date = new Date(at);
  return (
    <span class="planned">
      <time dateTime={at} title={localTime(date)}>
        {zone === undefined ? plannedTime(date) : zonedTime(date, zone)}
      </time>{" "}
      <span class="soft">
        <RelativeTime at={at} />
      </span>
    </span>
  );
}

/**
 * A text with names in it, whose lines can break after the separators in the names.
 * @param isPath - breaks only after slashes, so that a file's name and line number stay together
 */
export function Words({ of: text, isPath }: { readonly of: string; readonly isPath?: boolean }) {
  return (
    <>
      {(isPath ? text.split(/(?<=[\\/])/u) : nameParts(text)).map((part, i) => (
        <Fragment key={i}>
          {i > 0 && <wbr />}
          {part}
        </Fragment>
      ))}
    </>
  );
}

/** A name that never breaks inside a word. A word that is too long is cut, and shows on hover. */
export function Name({ of: name, href }: { readonly of: string; readonly href?: string }) {
  const Tag = href === undefined ? "span" : "a";
  return (
    <Tag class="strong name" href={href} title={name}>
      <Words of={name} />
    </Tag>
  );
}

export function PageHead(props: {
  readonly title: string;
  readonly about?: ComponentChildren;
  /** The parent page's title and URL. */
  readonly up?: readonly [string, string];
  readonly children?: ComponentChildren;
}) {
  const { title, about, up, children } = props;
  useEffect(() => {
    document.title = `${title} · QuorumQ`;
  }, [title]);
  return (
    <header class="page-head">
      <div>
        {up && (
          <a class="up" href={up[1]}>
            <Words of={up[0]} />
          </a>
        )}
        <h1 tabIndex={-1} title={title}>
          <Words of={title} />
        </h1>
        {about && <p>{about}</p>}
      </div>
      <div class="actions">{children}</div>
    </header>
  );
}

export function Panel(props: {
  readonly title?: string;
  readonly side?: ComponentChildren;
  readonly class?: string;
  readonly children: ComponentChildren;
}) {
  return (
    <section class={`panel ${props.class ?? ""}`} aria-label={props.title}>
      {props.title && (
        <header>
          <h2>{props.title}</h2>
          {props.side}
        </header>
      )}
      {props.children}
    </section>
  );
}

/** An empty state, with a hint on how to create the first item. */
export function EmptyState(props: {
  readonly icon: LucideIcon;
  readonly title: string;
  readonly children?: ComponentChildren;
}) {
  return (
    <div class="nothing">
      <props.icon size={28} aria-hidden="true" />
      <h2>{props.title}</h2>
      {props.children}
    </div>
  );
}

/** A loading indicator, or the error if the first request failed. */
export function Loading({ error }: { readonly error: ApiError | null }) {
  if (error === null) return <div class="loading" role="status" aria-label="Loading" />;
  if (error.code === "not_found") {
    return (
      <EmptyState icon={SearchX} title="Not found">
        <p>
          The address may be mistyped. Finished tasks, workflows and batches are removed when their
          retention is over.
        </p>
      </EmptyState>
    );
  }
  return (
    <p class="failure" role="alert">
      {error.message}
    </p>
  );
}

export function QueueLink({ name }: { readonly name: string }) {
  return <Name of={name} href={hasRole("admin") ? routeHref(["queues", name]) : undefined} />;
}

export function TaskIdLink({ id }: { readonly id: string }) {
  return (
    <a class="id" href={routeHref(["tasks", id])} title={id}>
      {shortTaskId(id)}
    </a>
  );
}

/** Name-value pairs; absent values are omitted. */
export function Facts(props: {
  readonly of: readonly (readonly [string, ComponentChildren | undefined | null])[];
}) {
  const given = props.of.filter(([, value]) => value !== undefined && value !== null);
  return (
    <dl class="facts">
      {given.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** A labeled bar that shows a fraction. */
export function Meter(props: {
  readonly value: number;
  readonly max: number;
  readonly label: string;
  readonly isFull?: boolean;
}) {
  const { value, max, label, isFull } = props;
  return (
    <meter aria-label={label} max={max} value={max === 0 ? 0 : value} data-full={isFull}>
      {value}
    </meter>
  );
}

/** @param variant - `main` for a page's primary action, `link` for an action in a row */
export function Button(props: {
  readonly variant?: "main" | "link";
  readonly onClick: () => unknown;
  readonly children: ComponentChildren;
}) {
  const { variant = "", onClick, children } = props;
  return (
    <button
      type="button"
      class={variant === "link" ? variant : `button ${variant}`}
      onClick={onClick}
    >
      {children}
    </button>
  );
}

/** @param title - shown on hover; default: the label */
export function IconButton(props: {
  readonly icon: LucideIcon;
  readonly label: string;
  readonly title?: string;
  readonly size?: number;
  readonly onClick: () => unknown;
}) {
  const { label, title = label, size = 17, onClick } = props;
  return (
    <button type="button" class="icon-button" aria-label={label} title={title} onClick={onClick}>
      <props.icon size={size} aria-hidden="true" />
    </button>
  );
}

/** A page whose data has not arrived yet. */
export function LoadingPage(props: {
  readonly title: string;
  readonly up?: readonly [string, string];
  readonly error: ApiError | null;
}) {
  return (
    <>
      <PageHead title={props.title} up={props.up} />
      <Loading error={props.error} />
    </>
  );
}
