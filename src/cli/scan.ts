/** Reads a list that the server may have cut short. */
import type { Page } from "../clients/typescript/http/listing.ts";
import type { Terminal } from "./terminal.ts";

/** Yields the items of all pages, and prints a note if the server's bounded scan has missed some. */
export async function* scanPages<Item>(
  terminal: Terminal,
  fetchPage: (
    cursor: string | undefined,
  ) => Promise<Page<Item> & { readonly isExact?: boolean | undefined }>,
): AsyncGenerator<Item> {
  let cursor: string | undefined;
  let hasWarned = false;
  do {
    const page = await fetchPage(cursor);
    if (page.isExact === false && !hasWarned) {
      hasWarned = true;
      terminal.note("quorumq: the server limits its scan, so this list may be incomplete");
    }
    yield* page.items;
    cursor = page.cursor;
  } while (cursor !== undefined);
}
