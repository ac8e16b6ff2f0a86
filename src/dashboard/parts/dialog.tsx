/** Confirmation dialogs, and toasts that report an action's outcome. */

import { signal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api-error.ts";
import { Button, Words } from "./basic.tsx";
import { rejectedField } from "./field.tsx";

export interface DialogOptions {
  readonly title: string;
  readonly text?: ComponentChildren;
  /** The label of the confirm button: a verb. */
  readonly action: string;
  readonly isDangerous?: boolean;
  /** An informational dialog, which has no cancel button. */
  readonly isInfo?: boolean;
  readonly isWide?: boolean;
  /** Fields of the dialog's form. */
  readonly fields?: ComponentChildren;
  /** @returns the toast's text; a rejection is shown at the field that it names, if there is one */
  readonly run: (form: FormData, report: (progress: string) => void) => Promise<string>;
}

const current = signal<DialogOptions | null>(null);

export function openDialog(given: DialogOptions): void {
  current.value = given;
}

interface Toast {
  readonly id: number;
  readonly text: string;
  readonly isError: boolean;
}

const toasts = signal<readonly Toast[]>([]);
const toastMs = 6_000;
let lastToastId = 0;

export function toast(text: string, isError = false): void {
  const id = ++lastToastId;
  toasts.value = [...toasts.value.slice(-3), { id, text, isError }];
  setTimeout(() => {
    toasts.value = toasts.value.filter((one) => one.id !== id);
  }, toastMs);
}

/** Runs a reversible action without confirmation, and shows its outcome as a toast. */
export async function run(done: () => Promise<string>): Promise<void> {
  try {
    toast(await done());
  } catch (thrown) {
    toast(textOf(thrown), true);
  }
}

/** Opens a dialog that needs data first. A failure to load it is shown as a toast. */
export function openDialogAfter<T>(loading: Promise<T>, options: (data: T) => DialogOptions): void {
  loading.then(
    (data) => openDialog(options(data)),
    (thrown) => toast(textOf(thrown), true),
  );
}

function textOf(thrown: unknown): string {
  if (thrown instanceof ApiError || thrown instanceof SyntaxError) return thrown.message;
  return `The action failed: ${thrown}`;
}

export function Toasts() {
  return (
    <div class="notes" role="status" aria-live="polite">
      {toasts.value.map(({ id, text, isError }) => (
        <p key={id} data-error={isError}>
          <Words of={text} />
        </p>
      ))}
    </div>
  );
}

export function Dialog() {
  const options = current.value;
  return options === null ? null : <OpenDialog key={options.title} options={options} />;
}

function OpenDialog({ options }: { readonly options: DialogOptions }) {
  const element = useRef<HTMLDialogElement>(null);
  const [progress, setProgress] = useState<string | null>(null);
  const [error, setError] = useState("");
  useLayoutEffect(() => element.current?.showModal(), []);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    setProgress("");
    setError("");
    rejectedField.value = null;
    const form = event.currentTarget as HTMLFormElement;
    try {
      const done = await options.run(new FormData(form), setProgress);
      if (!options.isInfo) toast(done);
      element.current?.close();
    } catch (thrown) {
      if (!showAtField(form, thrown)) setError(textOf(thrown));
      setProgress(null);
    }
  };
  return (
    <dialog
      ref={element}
      class={options.isWide ? "wide" : undefined}
      aria-labelledby="dialog-title"
      onClose={() => {
        current.value = null;
        rejectedField.value = null;
      }}
    >
      <form onSubmit={submit} onKeyDown={submitFromList} onInput={clearFieldError}>
        <h2 id="dialog-title">
          <Words of={options.title} />
        </h2>
        {options.text && <div class="dialog-text">{options.text}</div>}
        {options.fields}
        {error !== "" && (
          <p class="failure" role="alert">
            {error}
          </p>
        )}
        <footer>
          <output>{progress}</output>
          {!options.isInfo && <Button onClick={() => element.current?.close()}>Cancel</Button>}
          <button
            type="submit"
            class="button main"
            data-dangerous={options.isDangerous}
            // In a destructive dialog "Cancel" has the focus, so that Enter is harmless.
            autofocus={!options.isDangerous && !options.fields}
            disabled={progress !== null}
          >
            {options.action}
          </button>
        </footer>
      </form>
    </dialog>
  );
}

/** Shows an error at the `Field` that it names, and focuses it. @returns false if there is none */
function showAtField(form: HTMLFormElement, thrown: unknown): boolean {
  if (!(thrown instanceof ApiError)) return false;
  // The server names an item of a list as `tags[2]`.
  const name = /^\w+/u.exec(thrown.field ?? "")?.[0];
  const input = name && form.querySelector<HTMLElement>(`#field-${name}`);
  if (!input) return false;
  rejectedField.value = { name, text: thrown.message };
  input.closest("details")?.setAttribute("open", "");
  input.focus();
  input.scrollIntoView({ block: "center" });
  return true;
}

function clearFieldError({ target }: Event): void {
  if ((target as HTMLInputElement).name === rejectedField.value?.name) rejectedField.value = null;
}

/** Makes Enter submit the form from a select element, which browsers do not do. */
function submitFromList(event: KeyboardEvent): void {
  if (event.key !== "Enter" || !(event.target instanceof HTMLSelectElement)) return;
  event.preventDefault();
  event.target.form?.requestSubmit();
}
