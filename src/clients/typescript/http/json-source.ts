/**
 * Parses a response while preserving the exact JSON of payloads and results. JSON.parse turns all
 * numbers into doubles, which changes 64-bit ids and turns 10.00 into 10. The source of each task's
 * `payload` and each result record's `result` is therefore added as `payloadText` and `resultText`.
 */

import { QuorumQError } from "../errors.ts";

type Envelope = Record<string, unknown>;

/** Returns the parsed value, or null if the body is not JSON. */
export function parseResponse(text: string): unknown {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    // An empty body or a proxy's error page. The status is all that matters then.
    return null;
  }
  if (text.includes('"payload":') || text.includes('"result":'))
    new SourceScanner(text).value(value);
  return value;
}

/** Returns a property of a value that may not be an object. */
export function jsonField(value: unknown, name: string): unknown {
  if (typeof value !== "object" || value === null) return undefined;
  return (value as Readonly<Record<string, unknown>>)[name];
}

/** Returns a string field, or undefined if it is absent or empty. */
export function optionalString(body: unknown, name: string): string | undefined {
  const value = jsonField(body, name);
  return typeof value === "string" && value !== "" ? value : undefined;
}

/** @throws QuorumQError internal if the field is not an array */
export function requiredArray(body: unknown, name: string): readonly unknown[] {
  const value = jsonField(body, name);
  if (!Array.isArray(value)) throw new QuorumQError("internal", `the response has no ${name}`);
  return value;
}

/** Removes the whitespace between JSON tokens and leaves the tokens unchanged. */
export function compactJson(text: string): string {
  return text.replace(/("(?:[^"\\]|\\.)*")|\s+/gu, "$1");
}

/** Returns whether a character is neither whitespace nor one of `,]}`, which end a literal. */
function isInLiteral(code: number): boolean {
  return code > 32 && code !== 44 && code !== 93 && code !== 125;
}

/** Scans valid JSON source in step with its parsed value. */
class SourceScanner {
  private readonly text: string;
  private at = 0;

  constructor(text: string) {
    this.text = text;
  }

  value(parsed: unknown): void {
    this.space();
    if (Array.isArray(parsed)) this.list(parsed);
    else if (typeof parsed === "object" && parsed !== null) this.object(parsed as Envelope);
    else this.skip();
  }

  private list(parsed: readonly unknown[]): void {
    this.at++;
    for (const item of parsed) {
      this.value(item);
      this.space();
      this.at++; // a comma, or the end
    }
    if (parsed.length === 0) this.close();
  }

  private object(parsed: Envelope): void {
    // An entry of an event log has no payload, and its `result` and `data` are the user's.
    if ("cursor" in parsed && "operation" in parsed) {
      this.skip();
      return;
    }
    // `result` is the worker's value in a task's outcome and in a step. Elsewhere it holds a record.
    const isRecord =
      typeof parsed["finishedAt"] === "string" ||
      ("taskId" in parsed && "state" in parsed) ||
      "sequence" in parsed;
    this.at++;
    this.space();
    while (this.text[this.at] === '"') {
      const from = this.at;
      this.skipString();
      const name = this.text.slice(from + 1, this.at - 1);
      this.space();
      this.at++; // the colon
      this.space();
      if (name === "payload" || (name === "result" && isRecord)) {
        const start = this.at;
        this.skip();
        parsed[`${name}Text`] = this.text.slice(start, this.at);
      } else if (name === "attributes" || (name === "result" && "maxAttempts" in parsed)) {
        // A task's attributes and result are the user's, even if they have a member `payload`.
        this.skip();
      } else {
        this.value(parsed[name]);
      }
      this.space();
      if (this.text[this.at] === ",") this.at++;
      this.space();
    }
    this.close();
  }

  /** Advances past the closing bracket of an array or object. */
  private close(): void {
    this.space();
    this.at++;
  }

  private space(): void {
    while (this.text.charCodeAt(this.at) <= 32) this.at++;
  }

  /** Skips any value. */
  private skip(): void {
    const first = this.text[this.at];
    if (first === '"') this.skipString();
    else if (first === "{" || first === "[") this.skipNested();
    else while (isInLiteral(this.text.charCodeAt(this.at))) this.at++;
  }

  private skipNested(): void {
    const { text } = this;
    let depth = 0;
    do {
      const char = text[this.at];
      if (char === '"') this.skipString();
      else this.at++;
      if (char === "{" || char === "[") depth++;
      else if (char === "}" || char === "]") depth--;
    } while (depth > 0 && this.at < text.length);
  }

  private skipString(): void {
    for (let end = this.at + 1; ; end++) {
      end = this.text.indexOf('"', end);
      let slashes = 0;
      while (this.text[end - 1 - slashes] === "\\") slashes++;
      if (slashes % 2 === 0) {
        this.at = end + 1;
        return;
      }
    }
  }
}
