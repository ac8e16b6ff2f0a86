/**
 * A bounded map whose entries belong to owners, such as tenants. When it is full, the owner with the
 * most entries loses its oldest one, so no owner can displace one that has fewer.
 */
export class FairCache<Key, Value> {
  private readonly owners = new Map<string, Map<Key, Value>>();
  private readonly sizeMax: number;
  private readonly onEvict: ((key: Key) => void) | undefined;
  size = 0;

  constructor(sizeMax: number, onEvict?: (key: Key) => void) {
    this.sizeMax = sizeMax;
    this.onEvict = onEvict;
  }

  get(owner: string, key: Key): Value | undefined {
    return this.owners.get(owner)?.get(key);
  }

  set(owner: string, key: Key, value: Value): void {
    const own = this.owners.get(owner) ?? new Map<Key, Value>();
    if (!own.has(key)) this.size++;
    this.owners.set(owner, own.set(key, value));
    if (this.size > this.sizeMax) this.evict(owner, own);
  }

  delete(owner: string, key: Key): void {
    const own = this.owners.get(owner);
    if (!own?.delete(key)) return;
    this.size--;
    if (own.size === 0) this.owners.delete(owner);
  }

  /** Returns the values of each owner, oldest first. */
  values(): Value[] {
    return [...this.owners.values()].flatMap((own) => [...own.values()]);
  }

  private evict(newest: string, own: Map<Key, Value>): void {
    let [owner, largest] = [newest, own];
    for (const other of this.owners) if (other[1].size > largest.size) [owner, largest] = other;
    const [key] = largest.keys();
    this.delete(owner, key as Key);
    this.onEvict?.(key as Key);
  }
}
