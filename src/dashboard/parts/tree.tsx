/** Shows a JSON value as a tree, with exact numbers. All of its content is untrusted. */

import { Check, Copy } from "lucide-preact";
import { useState } from "preact/hooks";
import { ExactNumber, writeExact } from "../pure/exact-json.ts";
import { Button } from "./basic.tsx";

/** Entries of an object or array that are rendered initially. */
const firstEntries = 100;
/** Characters of a string that are rendered initially. A base64 file could block for seconds. */
const firstChars = 4_000;
/** Levels that are expanded initially. */
const openLevels = 2;

export function Tree({ value }: { readonly value: unknown }) {
  return (
    <div class="tree">
      <CopyButton text={() => writeExact(value)} />
      <Node value={value} level={0} />
    </div>
  );
}

/** Also works on a page that was loaded without TLS, which has no `navigator.clipboard`. */
export async function copyText(text: string): Promise<void> {
  if (isSecureContext) return navigator.clipboard.writeText(text);
  const write = (event: ClipboardEvent): void => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", write, { once: true });
  document.execCommand("copy");
  document.removeEventListener("copy", write);
}

export function CopyButton(props: { readonly text: () => string; readonly label?: string }) {
  const { text, label = "Copy" } = props;
  const [isDone, setDone] = useState(false);
  const copy = async (): Promise<void> => {
    await copyText(text());
    setDone(true);
    setTimeout(() => setDone(false), 1_500);
  };
  const Icon = isDone ? Check : Copy;
  return (
    <button type="button" class="icon-button copy" aria-label={label} title={label} onClick={copy}>
      <Icon size={14} aria-hidden="true" />
    </button>
  );
}

function Node(props: { readonly name?: string; readonly value: unknown; readonly level: number }) {
  const { name, value, level } = props;
  const [isOpen, setOpen] = useState(level < openLevels);
  const [shown, setShown] = useState(firstEntries);
  const isNested = typeof value === "object" && value !== null && !(value instanceof ExactNumber);
  const key = name === undefined ? null : <span class="tree-key">{name}</span>;
  if (!isNested) {
    return (
      <div class="tree-row">
        {key}
        <Leaf value={value} />
      </div>
    );
  }
  const entries = Object.entries(value);
  const [open, close] = Array.isArray(value) ? "[]" : "{}";
  if (entries.length === 0) {
    return (
      <div class="tree-row">
        {key}
        <span class="tree-mark">{`${open}${close}`}</span>
      </div>
    );
  }
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {key}
        <span class="tree-mark">{isOpen ? open : `${open} ${entries.length} ${close}`}</span>
      </summary>
      {isOpen && (
        <div class="tree-children">
          {entries.slice(0, shown).map(([one, inner]) => (
            <Node key={one} name={one} value={inner} level={level + 1} />
          ))}
          {entries.length > shown && (
            <Button variant="link" onClick={() => setShown(shown * 10)}>
              {entries.length - shown} more
            </Button>
          )}
        </div>
      )}
    </details>
  );
}

function Leaf({ value }: { readonly value: unknown }) {
  if (value instanceof ExactNumber) return <span data-type="number">{value.text}</span>;
  if (typeof value === "string") return <Text value={value} />;
  return <span data-type={value === null ? "null" : typeof value}>{String(value)}</span>;
}

function Text({ value }: { readonly value: string }) {
  const [isWhole, setWhole] = useState(value.length <= firstChars);
  return (
    <>
      <span data-type="string">
        {JSON.stringify(isWhole ? value : `${value.slice(0, firstChars)}…`)}
      </span>
      {!isWhole && (
        <Button variant="link" onClick={() => setWhole(true)}>
          {`All ${value.length.toLocaleString("en")} characters`}
        </Button>
      )}
    </>
  );
}
