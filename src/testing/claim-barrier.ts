/** Holds back the claims of workers, without their noticing, while they must not run. */
import type { DirectRequest, DirectResponse } from "./node/direct-api.ts";

type Send = (request: DirectRequest) => Promise<DirectResponse>;

export class ClaimBarrier {
  private isOpen: boolean;
  private readonly listeners = new Set<() => void>();

  constructor(isOpen: boolean) {
    this.isOpen = isOpen;
  }

  setOpen(isOpen: boolean): void {
    if (isOpen === this.isOpen) return;
    this.isOpen = isOpen;
    for (const listener of [...this.listeners]) listener();
  }

  /** Returns a `send` whose claims are withdrawn when the barrier closes, and resent when it opens. */
  guard(send: Send): Send {
    return (request) => {
      if (!request.path.startsWith("/v1/tasks/claim")) return send(request);
      return new Promise((resolve, reject) => {
        let attempt: AbortController | undefined;
        const update = () => {
          attempt?.abort();
          if (!this.isOpen || request.signal.aborted) return;
          attempt = new AbortController();
          send({ ...request, signal: attempt.signal }).then((response) => {
            this.listeners.delete(update);
            resolve(response);
          }, reject);
        };
        this.listeners.add(update);
        request.signal.addEventListener("abort", () => {
          if (this.listeners.delete(update)) update();
        });
        update();
      });
    };
  }
}
