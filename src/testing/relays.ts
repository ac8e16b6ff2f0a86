/** The relays of a test server's clients. They do not poll, because the clock is paused. */

export class Relays {
  private readonly flushes = new Set<() => Promise<number>>();
  /** Resolves when all requested flushes have ended. Concurrent ones would wait for each other's claims. */
  private tail: Promise<unknown> = Promise.resolve();

  get isEmpty(): boolean {
    return this.flushes.size === 0;
  }

  /** See `TestServerLink.addRelay`. */
  add(flush: () => Promise<number>): () => void {
    this.flushes.add(flush);
    return () => this.flushes.delete(flush);
  }

  /** See `TestServerLink.flushRelays`. */
  flush(): Promise<boolean> {
    const flushed = this.tail.then(async () => {
      let created = 0;
      for (const flush of this.flushes) created += await flush();
      return created > 0;
    });
    this.tail = flushed.catch(() => undefined);
    return flushed;
  }
}
