import { type AsyncScope, captureScope } from "../host.ts";

/** Entering a scope costs more than creating one, so they are created in bulk. */
const scopesPerRefill = 32;

/**
 * Gives each handler a copy of the asynchronous context in which its worker was created. It would otherwise start
 * in the context of the handler that has freed its slot.
 */
export class HandlerScopes {
  private readonly root = captureScope();
  private readonly unused: AsyncScope[] = [];

  take(): AsyncScope {
    if (this.unused.length === 0) this.root.runInAsyncScope(this.refill, this);
    return this.unused.pop() as AsyncScope;
  }

  private refill(): void {
    for (let i = 0; i < scopesPerRefill; i++) this.unused.push(captureScope());
  }
}
