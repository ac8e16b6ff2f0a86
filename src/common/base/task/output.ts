/** The output of a task, as its readers get it. */

/**
 * A piece of a task's output. The output is the text of all its parts, in the order in which they first
 * appear. A handler without steps has only the part "".
 */
export interface OutputChunk {
  readonly part: string;
  /** If true, a later attempt has written something else, and the part's earlier text is discarded. */
  readonly replaces: boolean;
  readonly text: string;
}

/** Adds a chunk to the text of the parts. */
export function applyChunk(
  parts: Map<string, string>,
  { part, replaces, text }: OutputChunk,
): void {
  parts.set(part, replaces ? text : (parts.get(part) ?? "") + text);
}
