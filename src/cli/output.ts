/**
 * Formats command output. With `--json`, results and errors are one JSON document on standard
 * output, or one per line for long-running commands. Otherwise they are tables and lines of text.
 */

import Table from "cli-table3";
import { QuorumQError } from "../clients/typescript/errors.ts";
import { compactJson } from "../clients/typescript/http/json-source.ts";
import { missingShardsText } from "../common/base/missing-shards.ts";
import { CliError, cliExitCodes, environmentError, exitCodeOfCode } from "./exit-codes.ts";
import { printable, printableJson, type Terminal } from "./terminal.ts";

export class Output {
  readonly isJson: boolean;
  private readonly terminal: Terminal;
  /** Whether a JSON list is open. */
  private hasList = false;
  private readonly missingShards = new Set<number>();

  constructor(terminal: Terminal, isJson: boolean) {
    this.terminal = terminal;
    this.isJson = isJson;
  }

  /** Prints the command's result: `value` with `--json`, otherwise `lines`. */
  print(value: unknown, lines: () => readonly string[]): void {
    if (this.isJson) this.line(value);
    else for (const line of lines()) this.terminal.out(line);
  }

  /** Warns once of each shard that the result lacks. A JSON list ends with their numbers. */
  warnOfMissing(shards: readonly number[]): void {
    if (shards.every((shard) => this.missingShards.has(shard))) return;
    for (const shard of shards) this.missingShards.add(shard);
    this.terminal.note(`quorumq: warning: the result is incomplete: ${missingShardsText(shards)}`);
  }

  /** Prints one JSON line of a long-running command. */
  line(value: unknown): void {
    this.terminal.out(this.json(value));
  }

  private json(value: unknown): string {
    return printableJson(toJson(value), this.terminal);
  }

  /** Prints one item of a streamed JSON list. `endList` or `failure` closes the list. */
  listItem(name: string, value: unknown): void {
    const before = this.hasList ? ",\n" : `{${toJson(name)}:[\n`;
    this.terminal.stdout.write(`${before}${this.json(value)}`);
    this.hasList = true;
  }

  /** Closes a streamed JSON list. @param name - the list's field name, needed if it was empty */
  endList(name: string): void {
    const missing = [...this.missingShards].sort((a, b) => a - b);
    const end = missing.length > 0 ? `],"missingShards":${toJson(missing)}}` : "]}";
    this.terminal.out(this.hasList ? `\n${end}` : `{${toJson(name)}:[${end}`);
    this.hasList = false;
  }

  /** Prints all items: as a streamed JSON list with `--json`, otherwise as a table. */
  async list<T>(
    name: string,
    items: AsyncIterable<T>,
    columns: readonly string[],
    rowOf: (item: T) => readonly Cell[],
  ): Promise<void> {
    let rows: (readonly Cell[])[] = [];
    for await (const item of items) {
      if (rows.length === tableRowsMax) {
        this.terminal.out(this.table(columns, rows));
        rows = [];
      }
      if (this.isJson) this.listItem(name, item);
      else rows.push(rowOf(item));
    }
    if (this.isJson) this.endList(name);
    else if (rows.length === 0) this.terminal.note(`no ${name}`);
    else this.terminal.out(this.table(columns, rows));
  }

  /** Formats a table with aligned columns. Cells are escaped for the terminal. */
  table(columns: readonly string[], rows: readonly (readonly Cell[])[]): string {
    const table = new Table({
      head: columns.map((text) => this.terminal.style("bold", text)),
      chars: noBorders,
      style: { "padding-left": 0, "padding-right": 2, head: [], border: [], compact: true },
      colAligns: columns.map((_, i) =>
        rows.some((row) => typeof row[i] === "number") ? "right" : "left",
      ),
    });
    for (const row of rows) table.push(row.map((cell) => printable(String(cell))));
    return table
      .toString()
      .split("\n")
      .map((line) => line.trimEnd())
      .join("\n");
  }

  /** Formats name-value pairs, one per line. Empty values are omitted. */
  fields(pairs: readonly (readonly [string, Cell | undefined])[]): readonly string[] {
    const given = pairs.filter(([, value]) => value !== undefined && value !== "");
    const width = Math.max(0, ...given.map(([name]) => name.length));
    return given.map(
      ([name, value]) =>
        `${this.terminal.style("dim", name.padEnd(width))}  ${printable(String(value))}`,
    );
  }

  /** Prints the failure in the requested format. @returns the exit code */
  failure(error: unknown): number {
    const { code, text, exitCode } = describe(error);
    if (this.hasList) this.terminal.out(`\n],"error":${this.json(text)},"code":${toJson(code)}}`);
    else if (this.isJson) this.line({ error: text, code });
    else this.terminal.note(`quorumq: ${printable(text)}${code === "usage" ? "" : ` (${code})`}`);
    return exitCode;
  }
}

export type Cell = string | number;

/** A longer list is printed as several tables, so that it need not fit into memory. */
const tableRowsMax = 1000;
const valueCharsMax = 80;

/** Shortens the text of a payload or result for a table. */
export function valueCell(text: string | undefined, isOmitted = false): string {
  if (text === undefined) return isOmitted ? "(omitted)" : "";
  return text.length > valueCharsMax ? `${text.slice(0, valueCharsMax - 1)}…` : text;
}

const borderParts =
  "top top-mid top-left top-right bottom bottom-mid bottom-left bottom-right left left-mid mid mid-mid right right-mid middle";
const noBorders = Object.fromEntries(borderParts.split(" ").map((part) => [part, ""]));

/** Maps SDK record fields to the fields that hold their original JSON text. */
const sources: Readonly<Record<string, string>> = { payload: "payloadText", result: "resultText" };
const sourceNames: ReadonlySet<string> = new Set(Object.values(sources));

/**
 * Serializes a value on one line. Payloads and results are written as they were sent, because they
 * may contain numbers that JavaScript cannot represent.
 */
function toJson(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(toJson).join()}]`;
  if (typeof value !== "object" || value === null || "toJSON" in value) {
    return JSON.stringify(value) ?? "null";
  }
  const record = value as Readonly<Record<string, unknown>>;
  const fields: string[] = [];
  for (const [name, field] of Object.entries(record)) {
    if (field === undefined || sourceNames.has(name)) continue;
    const source = record[sources[name] ?? ""];
    const text = typeof source === "string" ? compactJson(source) : toJson(field);
    fields.push(`${JSON.stringify(name)}:${text}`);
  }
  return `{${fields.join()}}`;
}

function describe(error: unknown): { code: string; text: string; exitCode: number } {
  if (error instanceof CliError) {
    return { code: error.code, text: error.message, exitCode: error.exitCode };
  }
  if (error instanceof QuorumQError) {
    const isUntrusted = /self-signed certificate|unable to (get|verify) .*certificate/u;
    const advice = isUntrusted.test(error.message) ? "; pass the server's CA with --tls-ca" : "";
    return { code: error.code, text: error.message + advice, exitCode: exitCodeOfCode(error.code) };
  }
  const expected = environmentError(error);
  if (expected !== null) return describe(expected);
  const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
  return { code: "internal", text, exitCode: cliExitCodes.software };
}
