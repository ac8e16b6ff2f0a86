/**
 * A Map for entries that are added and deleted at a high rate. V8 links each table that a Map has
 * outgrown to the next one. Once one of them is in the old generation, all later tables and their
 * entries survive every scavenge, which took a quarter of a producer's CPU time. Copying the Map
 * now and then ends the chain.
 */

/** The minimum number of additions between two copies. */
const additionsMin = 512;

export class RenewedMap<Key, Value> {
  private map = new Map<Key, Value>();
  private additions = 0;

  get size(): number {
    return this.map.size;
  }

  get(key: Key): Value | undefined {
    return this.map.get(key);
  }

  /** Must not be called while `values` is being iterated. */
  set(key: Key, value: Value): void {
    if (++this.additions > additionsMin + 4 * this.map.size) {
      this.map = new Map(this.map);
      this.additions = 0;
    }
    this.map.set(key, value);
  }

  delete(key: Key): void {
    this.map.delete(key);
  }

  clear(): void {
    this.map.clear();
  }

  values(): Iterable<Value> {
    return this.map.values();
  }
}
