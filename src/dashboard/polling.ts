/** A hook that polls for data while a page shows it. */
import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import { call } from "./api.ts";
import { ApiError } from "./api-error.ts";

export interface Polled<T> {
  /** Null until the first response. The last data is kept after an error. */
  readonly data: T | null;
  readonly error: ApiError | null;
  /** Polls immediately, for example after an action. */
  readonly reload: () => void;
}

/** Retry delay. A failover takes about a second. */
const afterErrorMs = 400;

/**
 * Polls `load`, one request at a time, while the tab is visible.
 * @param key - identifies the data: a new key discards it, and null disables polling
 * @param version - a new version polls at once, and keeps the data until the response
 */
export function usePolling<T>(
  load: (signal: AbortSignal) => Promise<T>,
  key: string | null,
  everyMs = 1_000,
  version = "",
): Polled<T> {
  const [state, setState] = useState<Omit<Polled<T>, "reload">>({ data: null, error: null });
  const latest = useRef(load);
  latest.current = load;
  const pollNow = useRef((): void => undefined);
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    let isLoading = false;
    let isStale = false;
    const poll = async (): Promise<void> => {
      clearTimeout(timer);
      if (isLoading) {
        isStale = true;
        return;
      }
      isLoading = true;
      isStale = false;
      let nextMs = everyMs;
      try {
        const data = await latest.current(stop.signal);
        if (!stop.signal.aborted) setState({ data, error: null });
      } catch (thrown) {
        if (stop.signal.aborted) return;
        const error =
          thrown instanceof ApiError ? thrown : new ApiError("internal", 0, `${thrown}`);
        setState((before) => ({ ...before, error }));
        nextMs = error.status < 500 && error.status > 0 ? everyMs : afterErrorMs;
      }
      isLoading = false;
      if (isStale) void poll();
      else if (!document.hidden) timer = window.setTimeout(poll, nextMs);
    };
    const onVisibilityChange = (): void => {
      if (!document.hidden) void poll();
    };
    pollNow.current = () => void (key !== null && poll());
    setState({ data: null, error: null });
    if (key === null) return undefined;
    void poll();
    document.addEventListener("visibilitychange", onVisibilityChange);
    return () => {
      stop.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", onVisibilityChange);
    };
  }, [key, everyMs]);
  const polledVersion = useRef(version);
  useEffect(() => {
    if (polledVersion.current !== version) pollNow.current();
    polledVersion.current = version;
  }, [version]);
  const reload = useCallback(() => pollNow.current(), []);
  return { ...state, reload };
}

/** Polls the response to a GET. @param path - relative to /v1; null disables polling */
export function usePath<T>(path: string | null, everyMs?: number, version?: string): Polled<T> {
  return usePolling((signal) => call<T>(path ?? "", { signal }), path, everyMs, version);
}
