/** The log that workers wrote for a task. */

import { useLayoutEffect, useRef } from "preact/hooks";
import { call, pathOf } from "../api.ts";
import { Panel } from "../parts/basic.tsx";
import { CopyButton } from "../parts/tree.tsx";
import { usePolling } from "../polling.ts";
import { clockTime, localOffset, plural } from "../pure/format.ts";
import type { TaskLogJson } from "../pure/types.ts";

const everyMs = 1_500;
const finishedMs = 60_000;
/** A list scrolled to within this many pixels of its end stays at the end. */
const nearEnd = 30;

export function TaskLogPanel({
  id,
  isRunning,
}: {
  readonly id: string;
  readonly isRunning: boolean;
}) {
  const load = (signal: AbortSignal) => call<TaskLogJson>(`tasks/${pathOf(id)}/log`, { signal });
  const { data } = usePolling(load, `${id} ${isRunning}`, isRunning ? everyMs : finishedMs);
  const list = useRef<HTMLOListElement>(null);
  const isAtEnd = useRef(true);
  // Follow the newest line, unless the user has scrolled up.
  useLayoutEffect(() => {
    const element = list.current;
    if (element !== null && isAtEnd.current) element.scrollTop = element.scrollHeight;
  }, [data]);
  if (data === null || data.lines.length === 0) return null;
  const { lines, dropped } = data;
  const count = `${plural(lines.length, "line")}${dropped > 0 ? `, ${plural(dropped, "older one")} dropped` : ""}`;
  const side = (
    <span class="with-marks soft">
      {count}
      <CopyButton text={() => lines.map(({ at, text }) => `${at} ${text}`).join("\n")} />
    </span>
  );
  return (
    <Panel title="Log" side={side}>
      <ol
        class="log"
        ref={list}
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the keys scroll it
        tabIndex={0}
        aria-label="Lines of the log"
        onScroll={({ currentTarget: { scrollTop, scrollHeight, clientHeight } }) => {
          isAtEnd.current = scrollHeight - scrollTop - clientHeight < nearEnd;
        }}
      >
        {lines.map(({ at, text }, i) => (
          // Keyed by absolute line number, so that elements are reused when older lines are
          // dropped.
          <li key={dropped + i}>
            <time
              dateTime={at}
            >{`${clockTime(new Date(at))} ${localOffset(new Date(at)).name}`}</time>
            <span>{text}</span>
          </li>
        ))}
      </ol>
    </Panel>
  );
}
