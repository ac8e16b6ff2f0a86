/**
 * Runs the calls with the same key one at a time. A call that reads and then writes conditionally could
 * otherwise be overtaken by a later one, and undo it when it tries again.
 */
export class CallOrder {
  private readonly last = new Map<string, Promise<unknown>>();

  has(key: string): boolean {
    return this.last.has(key);
  }

  run<Value>(key: string, call: () => Promise<Value>): Promise<Value> {
    const result = this.last.get(key)?.then(call) ?? call();
    const forget = () => this.last.get(key) === done && this.last.delete(key);
    const done: Promise<unknown> = result.then(forget, forget);
    this.last.set(key, done);
    return result;
  }
}
