/** An in-memory sorted map of rows. Keys are latin1 strings, which sort like their bytes. */
export class SortedRows {
  readonly #keys: string[] = [];
  readonly #values = new Map<string, Buffer>();

  get size(): number {
    return this.#keys.length;
  }

  get(key: string): Buffer | undefined {
    return this.#values.get(key);
  }

  put(key: string, value: Buffer): void {
    if (!this.#values.has(key)) this.#keys.splice(this.lowerBound(key), 0, key);
    this.#values.set(key, value);
  }

  del(key: string): void {
    if (this.#values.delete(key)) this.#keys.splice(this.lowerBound(key), 1);
  }

  keyAt(position: number): string {
    return this.#keys[position] as string;
  }

  /** Returns the position of the first key that is greater than or equal to `key`. */
  lowerBound(key: string): number {
    let low = 0;
    let high = this.#keys.length;
    // Fast path: most log keys are appended.
    if (high > 0 && (this.#keys[high - 1] as string) < key) return high;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#keys[middle] as string) < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
