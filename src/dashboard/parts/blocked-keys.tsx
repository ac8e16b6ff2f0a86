/** The fairness keys of an ordered queue that a failed task blocks, with the ways to unblock them. */
import type { FailureReason } from "../../common/base/task/state.ts";
import { call, pathOf, send } from "../api.ts";
import { usePolling } from "../polling.ts";
import { count } from "../pure/format.ts";
import { Button, failureReasonWords, Panel, RelativeTime, TaskIdLink } from "./basic.tsx";
import { openDialog } from "./dialog.tsx";

interface BlockedKey {
  readonly fairnessKey: string;
  readonly taskId: string;
  readonly failureReason: FailureReason;
  readonly since: string;
  readonly waiting: number;
}

const pollMs = 5_000;
const keysShown = 20;

export function BlockedKeys({ queue }: { readonly queue: string }) {
  const path = `queues/${pathOf(queue)}`;
  const load = (signal: AbortSignal) =>
    call<{ readonly keys: readonly BlockedKey[] }>(`${path}/blocked-keys`, {
      query: { limit: keysShown },
      signal,
    });
  const { data, reload } = usePolling(load, queue, pollMs);
  if (data === null || data.keys.length === 0) return null;
  const unblock = (key: string, action: string, text: string, verb: string, body: object) =>
    openDialog({
      title: `Unblock ${key}`,
      text,
      action,
      run: async () => {
        await send(`${path}/${verb}`, body);
        reload();
        return `${key} continues`;
      },
    });
  const retry = ({ fairnessKey, taskId }: BlockedKey) =>
    unblock(fairnessKey, "Retry", "The task runs again, before the tasks behind it.", "retry", {
      ids: [taskId],
    });
  const skip = ({ fairnessKey }: BlockedKey) =>
    unblock(fairnessKey, "Skip", "The task stays failed, and the tasks behind it run.", "skip", {
      fairnessKey,
    });
  return (
    <Panel title="Blocked fairness keys">
      <ul class="rows">
        {data.keys.map((blocked) => (
          <li key={blocked.taskId}>
            <TaskIdLink id={blocked.taskId} />
            <span class="preview">
              {`${blocked.fairnessKey}: ${failureReasonWords[blocked.failureReason]}, ${count(blocked.waiting)} waiting`}
            </span>
            <span class="soft number">
              <RelativeTime at={blocked.since} />
            </span>
            <Button variant="link" onClick={() => retry(blocked)}>
              Retry
            </Button>
            <Button variant="link" onClick={() => skip(blocked)}>
              Skip
            </Button>
          </li>
        ))}
      </ul>
    </Panel>
  );
}
