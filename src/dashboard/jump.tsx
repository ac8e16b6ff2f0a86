/** The quick search for a queue, task or page (Ctrl K). */
import { signal } from "@preact/signals";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { hasRole } from "./api.ts";
import { menu, taskRoles } from "./menu.ts";
import { navigate } from "./navigation.ts";
import { Words } from "./parts/basic.tsx";
import { routeHref } from "./pure/route.ts";
import { summary } from "./summary.ts";
import { openTask } from "./task-search.ts";

const isOpen = signal(false);
const maxTargets = 9;

export function openJump(): void {
  isOpen.value = true;
}

interface Target {
  readonly text: string;
  readonly kind: string;
  readonly open: () => void;
}

/** Returns the matches: prefix matches first, then substring matches. */
function targetsFor(text: string): readonly Target[] {
  const wanted = text.trim().toLowerCase();
  const queues = (summary.value?.list ?? []).map(
    ({ queue }): Target => ({
      text: queue,
      kind: "Queue",
      open: () => navigate(routeHref(["queues", queue])),
    }),
  );
  const pages = menu
    .filter(({ roles }) => roles.some(hasRole))
    .map(({ path, title }): Target => {
      return {
        text: title,
        kind: "Page",
        open: () => navigate(routeHref(path === "" ? [] : [path])),
      };
    });
  const position = (target: Target) => target.text.toLowerCase().indexOf(wanted);
  const found = [...pages, ...queues]
    .filter((target) => position(target) >= 0)
    .sort((a, b) => Math.min(position(a), 1) - Math.min(position(b), 1))
    .slice(0, maxTargets);
  if (wanted.length < 3 || !taskRoles.some(hasRole)) return found;
  const task = {
    text: text.trim(),
    kind: "Task by id or idempotency key",
    open: () => void openTask(text.trim()),
  };
  return [...found, task];
}

export function Jump() {
  return isOpen.value ? <OpenJump /> : null;
}

function OpenJump() {
  const dialog = useRef<HTMLDialogElement>(null);
  const [text, setText] = useState("");
  const [at, setAt] = useState(0);
  // A layout effect, so that the dialog has the focus before the next key press.
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const targets = targetsFor(text);
  const open = (target: Target | undefined): void => {
    if (target === undefined) return;
    dialog.current?.close();
    target.open();
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.key === "Enter") open(targets[at]);
    else if (step !== undefined) {
      setAt((at + step + targets.length) % Math.max(1, targets.length));
    } else return;
    event.preventDefault();
  };
  return (
    <dialog
      ref={dialog}
      class="jump"
      aria-label="Go to"
      onClose={() => {
        isOpen.value = false;
      }}
    >
      <input
        type="text"
        role="combobox"
        aria-label="Queue, task or page"
        placeholder="Queue, page, task id or idempotency key"
        aria-expanded="true"
        aria-controls="jump-targets"
        aria-activedescendant={targets.length > 0 ? `jump-${at}` : undefined}
        autocomplete="off"
        spellcheck={false}
        value={text}
        onKeyDown={onKeyDown}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setAt(0);
        }}
      />
      <div id="jump-targets" role="listbox" aria-label="Targets">
        {targets.map((target, i) => (
          // biome-ignore lint/a11y/useKeyWithClickEvents: the input handles the keyboard
          <div
            key={`${target.kind} ${target.text}`}
            id={`jump-${i}`}
            role="option"
            aria-selected={i === at}
            tabIndex={-1}
            onClick={() => open(target)}
          >
            <span>
              <Words of={target.text} />
            </span>
            <small>{target.kind}</small>
          </div>
        ))}
      </div>
    </dialog>
  );
}
