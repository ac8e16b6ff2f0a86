import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import type { Job, JobDeps } from "./periodic-job.ts";
import { sourceOf } from "./settings-mirror.ts";
import { ignoreQueueError } from "./shard-client.ts";

export interface SettingsMirrorDeps extends JobDeps {
  readonly router: { onLeadership(listener: () => void): () => void };
}

/** Keeps the mirror current for as long as the router needs it. */
export function startSettingsMirror({
  shards: { routes },
  router,
  timers,
}: SettingsMirrorDeps): Job {
  let poll: { readonly source: string; readonly abort: AbortController } | null = null;
  let retry: TimerHandle | null = null;
  let isStopped = false;

  function follow(): void {
    const replica = routes.withLeader();
    if (replica) routes.mirror.suspend(replica);
    const source = replica || isStopped ? "" : sourceOf(routes).source;
    if (source === (poll?.source ?? "")) return;
    poll?.abort.abort();
    retry?.cancel();
    const own = source === "" ? null : { source, abort: new AbortController() };
    poll = own;
    if (!own) return;
    const wait = { waitMs: constants.peerWaitMs, signal: own.abort.signal };
    const again = () => {
      poll = null;
      follow();
    };
    void routes.mirror
      .refresh(routes, wait)
      .catch(ignoreQueueError)
      .then((settings) => {
        if (poll !== own) return;
        if (settings) again();
        else retry = timers.after(constants.settingsMirrorRetryMs, again);
      });
  }

  const unsubscribe = router.onLeadership(follow);
  follow();
  return {
    runsDuringDrain: true,
    stop() {
      isStopped = true;
      unsubscribe();
      follow();
    },
  };
}
