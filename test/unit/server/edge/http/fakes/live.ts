/** A fake event source that records its listeners, so that a test can send them events. */
import type {
  LiveEvents,
  LiveListener,
} from "../../../../../../src/server/router/admin/live-events.ts";

export class FakeLive implements LiveEvents {
  readonly listeners = new Set<LiveListener>();
  /** Sends the initial events. */
  begin: (listener: LiveListener) => void = () => undefined;

  listen(listener: LiveListener): { readonly first: Promise<void>; stop(): void } {
    this.listeners.add(listener);
    const first = Promise.resolve().then(() => this.begin(listener));
    return { first, stop: () => this.listeners.delete(listener) };
  }
}
