/**
 * Gives a serialized response codeQ's names. It edits the text instead of parsing it, so payloads
 * and results are copied byte for byte. The text is the server's own: valid JSON, with whitespace
 * only inside and around such values.
 */
import { KiB } from "../../../../common/base/constants/index.ts";
import type { Slices } from "../../../../common/base/fair-scheduler.ts";
import {
  backslash,
  closeBrace,
  closeBracket,
  comma,
  openBrace,
  openBracket,
  quote,
} from "../../../../common/base/json-text.ts";
import type { Spelling, Spellings } from "./operations.ts";

/** The length of text that one slice translates, in under a millisecond. */
export const translationSliceChars = 64 * KiB;

/** Translates one JSON object. */
export class ResponseTranslator {
  private readonly text: string;
  /** Translates a failed item of a list. */
  private readonly translateFailure: (json: string) => string;
  /** The translation of `text` up to `copied`. */
  private out = "";
  private copied = 0;
  private at = 0;

  constructor(text: string, translateFailure: (json: string) => string) {
    this.text = text;
    this.translateFailure = translateFailure;
  }

  translate(names: Spellings): string {
    this.object(names);
    return this.take();
  }

  /** Like `translate`, but passes the result to `emit` in parts, and yields after each. */
  *translateInSlices(names: Spellings, emit: (part: string) => void): Slices<void> {
    let pauseAt = translationSliceChars;
    for (this.at++; this.hasNext();) {
      const row = this.name(names);
      if (!row?.fields || this.text.charCodeAt(this.at) !== openBracket) {
        this.value(row);
        continue;
      }
      for (this.at++; this.hasNext();) {
        this.object(row.fields);
        if (this.at < pauseAt) continue;
        emit(this.take());
        pauseAt = this.at + translationSliceChars;
        yield;
      }
    }
    emit(this.take());
  }

  private take(): string {
    this.replace(this.at, this.at, "");
    const { out } = this;
    this.out = "";
    return out;
  }

  private replace(from: number, to: number, replacement: string): void {
    this.out += this.text.slice(this.copied, from) + replacement;
    this.copied = to;
  }

  /** Moves to the next member or item, or past the end of the object or list. */
  private hasNext(): boolean {
    const char = this.text.charCodeAt(this.at);
    const isEnd = char === closeBrace || char === closeBracket;
    if (isEnd || char === comma) this.at++;
    return !isEnd && this.at < this.text.length;
  }

  private object(names: Spellings): void {
    const from = this.at;
    if (this.text.charCodeAt(from) !== openBrace) {
      this.at = this.endOfValue();
      return;
    }
    for (this.at++; this.hasNext();) {
      const row = this.name(names);
      this.value(row);
      if (!row?.marksError) continue;
      // Nothing in a failed item is renamed, so none of it has been copied yet.
      this.at = from;
      this.at = this.endOfValue();
      this.replace(from, this.at, this.translateFailure(this.text.slice(from, this.at)));
      return;
    }
  }

  /** Translates the name of a member, and moves to its value. */
  private name(names: Spellings): Spelling | undefined {
    const { text, at: from } = this;
    this.at = this.endOfString(from) + 1;
    const name = text.slice(from + 1, this.at - 2);
    const row = Object.hasOwn(names, name) ? names[name] : undefined;
    if (row?.omits !== undefined && text.startsWith(row.omits, this.at)) {
      this.replace(from - 1, this.at + row.omits.length, "");
    }
    if (row?.name === undefined) return row;
    const native = row.keepsBoth ? `${text.slice(from, this.endOfValue())},` : "";
    this.replace(from, this.at, `${native}"${row.name}":`);
    return row;
  }

  private value(row: Spelling | undefined): void {
    const { text, at: from } = this;
    if (row?.fields === undefined) {
      this.at = this.endOfValue();
      const value = row?.values?.[text.slice(from + 1, this.at - 1)];
      if (value !== undefined) this.replace(from, this.at, `"${value}"`);
    } else if (text.charCodeAt(from) === openBracket) {
      for (this.at++; this.hasNext();) this.object(row.fields);
    } else {
      this.object(row.fields);
    }
  }

  /** Returns the position of the comma, brace or bracket that follows the current value. */
  private endOfValue(): number {
    const { text } = this;
    let { at } = this;
    for (let depth = 0; at < text.length; at++) {
      const char = text.charCodeAt(at);
      if (char === quote) at = this.endOfString(at) - 1;
      else if (char === openBrace || char === openBracket) depth++;
      else if (
        char === closeBrace || char === closeBracket ? depth-- === 0 : char === comma && depth === 0
      )
        break;
    }
    return at;
  }

  /** Returns the position after the string that starts at `from`. */
  private endOfString(from: number): number {
    const { text } = this;
    for (let end = text.indexOf('"', from + 1); end > 0; end = text.indexOf('"', end + 1)) {
      let escapes = 0;
      while (text.charCodeAt(end - 1 - escapes) === backslash) escapes++;
      if (escapes % 2 === 0) return end + 1;
    }
    return text.length;
  }
}
