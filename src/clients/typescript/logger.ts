/** The logger interface that an application can supply. */

import { emitWarning, writeErrorLine } from "./host.ts";

/** Writes one log line, with structured fields and a message. */
export type LogLine = (fields: object, text: string) => void;

/** The logger used by the SDK and by handlers. A pino logger satisfies this interface. */
export interface ClientLogger {
  readonly debug: LogLine;
  readonly info: LogLine;
  readonly warn: LogLine;
  readonly error: LogLine;
  /** Returns a logger that adds these fields to every line. */
  child(fields: object): ClientLogger;
}

/** A logger as an application passes it, such as a pino logger or `console`. */
export interface ApplicationLogger extends Omit<ClientLogger, "child"> {
  child?(fields: object): ApplicationLogger;
}

/**
 * Returns a logger that has `child`.
 * @param bound - fields to add to every line
 */
export function withChild(logger: ApplicationLogger, bound: object = {}): ClientLogger {
  if (typeof logger.child === "function") return logger as ClientLogger;
  const level =
    (name: (typeof logLevels)[number]): LogLine =>
    (fields, text) => {
      // As with pino, JavaScript code may pass only a message.
      const [all, line] =
        typeof fields === "string" ? [bound, fields] : [{ ...bound, ...fields }, text];
      // The console would print the empty object.
      if (logger === globalThis.console && Object.keys(all).length === 0)
        globalThis.console[name]("%s", line);
      else logger[name](all, line);
    };
  return {
    debug: level("debug"),
    info: level("info"),
    warn: level("warn"),
    error: level("error"),
    child: (fields) => withChild(logger, { ...bound, ...fields }),
  };
}

export const logLevels = ["debug", "info", "warn", "error"] as const;

const discard: LogLine = () => undefined;

/** The default logger, which discards everything. */
export const silentLogger: ClientLogger = {
  debug: discard,
  info: discard,
  warn: discard,
  error: discard,
  child: () => silentLogger,
};

/**
 * Logs a problem that would otherwise look like a quiet queue. Writes to standard error if the
 * application has neither a logger nor a listener.
 */
export function warnVisibly(logger: ClientLogger, text: string, hasListener: boolean): void {
  logger.warn({}, text);
  if (logger === silentLogger && !hasListener) writeErrorLine(`quorumq: ${text}`);
}

const warned = new Set<string>();
const warnedMax = 100;

/**
 * Emits a process warning, once per subject, about a call that succeeds but is probably a mistake.
 * @param subject - the key by which warnings are deduplicated
 */
export function warnOnce(subject: string, text: string): void {
  if (warned.has(subject) || warned.size >= warnedMax) return;
  warned.add(subject);
  emitWarning(text);
}
