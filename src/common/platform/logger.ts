/**
 * The logger: one line per event, JSON by default. This is the only file that imports pino.
 *
 * Strings may come from clients. Control and bidirectional formatting characters are escaped, so
 * that a client can neither forge a line nor control a terminal.
 */
import { pino } from "pino";
import type { LogFields, Logger } from "../base/effects.ts";

export type LogLevel = "debug" | "info" | "warn" | "error";
export type LogFormat = "json" | "text";

export interface LoggerOptions {
  readonly level: LogLevel;
  readonly format: LogFormat;
  /** Receives complete lines, including the newline. Default: standard output, unbuffered. */
  readonly write?: (line: string) => void;
}

export function createLogger(options: LoggerOptions): Logger {
  const write = options.write ?? ((line: string) => process.stdout.write(line));
  const sink = options.format === "json" ? write : (line: string) => write(textLine(line));
  const root = pino(
    {
      level: options.level,
      base: null,
      messageKey: "text",
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: { level: (label) => ({ level: label }) },
    },
    { write: sink },
  );
  return new PinoLogger(root);
}

class PinoLogger implements Logger {
  private readonly inner: pino.Logger;
  /**
   * Fields added to every line. pino's own bindings are not merged with a line's fields, so a name
   * in both would appear twice, which strict JSON parsers reject.
   */
  private readonly bound: CleanFields;

  constructor(inner: pino.Logger, bound: CleanFields = {}) {
    this.inner = inner;
    this.bound = bound;
  }

  debug(text: string, fields?: LogFields): void {
    // Most debug lines are never written, so skip sanitizing them.
    if (this.inner.isLevelEnabled("debug")) this.inner.debug(this.all(fields), sanitize(text));
  }

  info(text: string, fields?: LogFields): void {
    this.inner.info(this.all(fields), sanitize(text));
  }

  warn(text: string, fields?: LogFields): void {
    this.inner.warn(this.all(fields), sanitize(text));
  }

  error(text: string, fields?: LogFields): void {
    this.inner.error(this.all(fields), sanitize(text));
  }

  child(fields: LogFields): Logger {
    return new PinoLogger(this.inner, this.all(fields));
  }

  private all(fields: LogFields | undefined): CleanFields {
    return { ...this.bound, ...clean(fields) };
  }
}

/** C0 and C1 controls, line and paragraph separators, and bidirectional marks and overrides. */
const unsafe = /[\p{Cc}\u2028\u2029\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu;

function sanitize(text: string): string {
  return text.replace(unsafe, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

type CleanFields = Readonly<Record<string, LogFields[string]>>;

/** Field names that every line already has. */
const reservedNames: ReadonlySet<string> = new Set(["level", "time", "text"]);

function clean(fields: LogFields | undefined): CleanFields {
  if (fields === undefined) return {};
  const cleaned: Record<string, LogFields[string]> = {};
  for (const [name, value] of Object.entries(fields)) {
    const own = reservedNames.has(name) ? `${name}_` : name;
    cleaned[own] = typeof value === "string" ? sanitize(value) : value;
  }
  return cleaned;
}

/** Formats a JSON line as `<time> <LEVEL> <text> name=value …`. */
function textLine(json: string): string {
  const { time, level, text, ...fields } = JSON.parse(json) as Record<string, unknown>;
  let line = `${String(time)} ${String(level).toUpperCase().padEnd(5)} ${String(text)}`;
  for (const [name, value] of Object.entries(fields)) {
    const plain = typeof value !== "string" || /^[^\s"=]+$/u.test(value);
    line += ` ${name}=${plain ? String(value) : JSON.stringify(value)}`;
  }
  return `${line}\n`;
}
