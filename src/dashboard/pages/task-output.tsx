/** The output that a task's handler writes. */

import { useRef } from "preact/hooks";
import { applyChunk } from "../../common/base/task/output.ts";
import { call, pathOf } from "../api.ts";
import { Panel } from "../parts/basic.tsx";
import { CopyButton } from "../parts/tree.tsx";
import { usePolling } from "../polling.ts";
import type { TaskOutputJson } from "../pure/types.ts";

const everyMs = 500;
const finishedMs = 60_000;

export function TaskOutputPanel(props: { readonly id: string; readonly isRunning: boolean }) {
  const { id, isRunning } = props;
  const read = useRef({ position: 0, parts: new Map<string, string>() }).current;
  const load = async (signal: AbortSignal): Promise<string> => {
    for (let hasMore = true; hasMore;) {
      const query = { position: read.position };
      const page = await call<TaskOutputJson>(`tasks/${pathOf(id)}/output`, { query, signal });
      signal.throwIfAborted();
      // The dashboard has no codec.
      for (const { text, ...chunk } of page.chunks)
        applyChunk(read.parts, { ...chunk, text: typeof text === "string" ? text : "[encoded]" });
      [read.position, hasMore] = [page.position, page.hasMore];
    }
    return [...read.parts.values()].join("");
  };
  const { data } = usePolling(load, id, isRunning ? everyMs : finishedMs);
  const text = data ?? [...read.parts.values()].join("");
  if (text === "") return null;
  return (
    <Panel title="Output" side={<CopyButton text={() => text} />}>
      <pre class="output">{text}</pre>
    </Panel>
  );
}
