/** The value that every `list` call returns. */

/** One page of a list. */
export interface Page<Item> {
  /** A page may be short or empty even if more pages follow. */
  readonly items: readonly Item[];
  /** The `cursor` option for the next page, or undefined on the last page. */
  readonly cursor: string | undefined;
  /** The shards that this page or an earlier one lacks. Requires the option `onMissingShards`. */
  readonly missingShards?: readonly number[];
}

/**
 * A list. Await it for one page, or iterate over it for the items of all pages, which are fetched
 * as they are needed. Nothing is requested before either happens.
 *
 * @example
 * const { items, cursor } = await client.tasks.list({ state: "failed", limit: 20 });
 * for await (const task of client.tasks.list({ state: "failed" })) console.log(task.id);
 * @typeParam Extra - additional properties of a page
 */
export interface Listing<Item, Extra = unknown>
  extends Promise<Page<Item> & Extra>,
    AsyncIterable<Item> {}

/** Makes an iterable also a Promise, whose work starts when it is first awaited. */
export function awaitable<Value, Item>(
  load: () => Promise<Value>,
  iterate: () => AsyncIterator<Item>,
): Promise<Value> & AsyncIterable<Item> {
  let loading: Promise<Value> | undefined;
  const loaded = () => {
    loading ??= load();
    return loading;
  };
  return {
    // biome-ignore lint/suspicious/noThenProperty: it is meant to be awaited
    then: (onValue, onError) => loaded().then(onValue, onError),
    catch: (onError) => loaded().catch(onError),
    finally: (onEnd) => loaded().finally(onEnd),
    [Symbol.toStringTag]: "Promise",
    [Symbol.asyncIterator]: iterate,
  };
}

/** @param fetchPage - receives undefined for the first page */
export function createListing<Item, Extra>(
  fetchPage: (cursor: string | undefined) => Promise<Page<Item> & Extra>,
): Listing<Item, Extra> {
  return awaitable(
    () => fetchPage(undefined),
    async function* () {
      let cursor: string | undefined;
      do {
        const page = await fetchPage(cursor);
        yield* page.items;
        cursor = page.cursor;
      } while (cursor !== undefined);
    },
  );
}
