/**
 * A map of row changes by key. Each prefix has a map of its own, so that a range visits no other
 * rows. So has each ready list, because loading a list merges its changes with the store, and there
 * may be 100,000 lists.
 */
import { prefixes, readyPrefixChars } from "./keys.ts";

const readyCode = prefixes.ready.charCodeAt(0);

export class Changes<Change> {
  size = 0;
  /** By the first character of the key. */
  private readonly plain: (Map<string, Change> | undefined)[] = [];
  private readonly lists = new Map<string, Map<string, Change>>();
  /** Caches the last list, because consecutive changes often belong to the same one. */
  private lastPrefix = "-";
  private lastMap: Map<string, Change> | undefined;

  get(key: string): Change | undefined {
    return this.mapOf(key)?.get(key);
  }

  has(key: string): boolean {
    return this.mapOf(key)?.has(key) === true;
  }

  set(key: string, change: Change): void {
    const map = this.mapOf(key) ?? this.addMap(key);
    const { size } = map;
    map.set(key, change);
    this.size += map.size - size;
  }

  delete(key: string): void {
    const map = this.mapOf(key);
    if (!map?.delete(key)) return;
    this.size--;
    if (map.size > 0 || key.charCodeAt(0) !== readyCode) return;
    this.lists.delete(key.slice(0, readyPrefixChars));
    this.lastMap = undefined;
  }

  /** Visits each key with gte ≤ key < lt, in no particular order. */
  forRange(gte: string, lt: string, visit: (key: string, change: Change) => void): void {
    for (const map of this.mapsOf(gte, lt)) {
      for (const [key, change] of map) if (key >= gte && key < lt) visit(key, change);
    }
  }

  /** Visits the rows of a prefix other than that of ready rows. */
  forPrefix(prefix: string, visit: (change: Change, key: string) => void): void {
    this.plain[prefix.charCodeAt(0)]?.forEach(visit);
  }

  /** Takes a callback because an iterator would allocate two objects per change. */
  forEach(visit: (change: Change, key: string) => void): void {
    for (const map of this.plain) map?.forEach(visit);
    for (const list of this.lists.values()) list.forEach(visit);
  }

  /** Returns the maps that may hold keys of the range. */
  private mapsOf(gte: string, lt: string): Map<string, Change>[] {
    const [first, last] = [gte.charCodeAt(0), lt.charCodeAt(0)];
    const list = gte.slice(0, readyPrefixChars);
    if (first === readyCode && list.length === readyPrefixChars && lt.startsWith(list)) {
      const map = this.lists.get(list);
      return map ? [map] : [];
    }
    const maps = this.plain.slice(first, last + 1).filter((map) => map !== undefined);
    return lt <= prefixes.ready || first > readyCode ? maps : [...maps, ...this.lists.values()];
  }

  private addMap(key: string): Map<string, Change> {
    const map = new Map<string, Change>();
    const code = key.charCodeAt(0);
    if (code === readyCode) {
      this.lists.set(key.slice(0, readyPrefixChars), map);
      this.lastMap = map;
    } else this.plain[code] = map;
    return map;
  }

  private mapOf(key: string): Map<string, Change> | undefined {
    const code = key.charCodeAt(0);
    if (code !== readyCode) return this.plain[code];
    if (!key.startsWith(this.lastPrefix)) {
      this.lastPrefix = key.slice(0, readyPrefixChars);
      this.lastMap = this.lists.get(this.lastPrefix);
    }
    return this.lastMap;
  }
}
