/** The standard streams, environment and signals of the process, as commands use them. */
import { styleText } from "node:util";
import { explainError } from "../common/base/system-errors.ts";
import { createClock } from "../common/platform/system.ts";
import { cliExitCodes } from "./exit-codes.ts";

export type Style = "bold" | "dim" | "green" | "yellow" | "red" | "cyan";

export interface Terminal {
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly stdin: NodeJS.ReadStream;
  readonly stdout: NodeJS.WriteStream;
  readonly stderr: NodeJS.WriteStream;
  /** Writes a line to standard output. */
  out(line: string): void;
  /** Writes a line to standard error. */
  note(line: string): void;
  /** Colors text for standard output; unchanged if the output is not a terminal. */
  style(style: Style, text: string): string;
  /**
   * Registers a callback for the next SIGINT or SIGTERM. Without one, a signal exits the process.
   * Only the first signal can be a SIGTERM: platforms and parents such as npm each send their own.
   */
  onSignal(callback: (signal: "SIGINT" | "SIGTERM") => void): void;
  /** Registers a callback for failed writes to the standard streams, in place of the exit. */
  onOutputError(callback: () => void): void;
}

/** A SIGINT this soon after another is a copy that npm or an init program has forwarded. */
const forwardedSignalMs = 1000;

/**
 * Creates the terminal of this process. A closed pipe (`| head`) exits the process silently.
 * @param hasColor - false disables colors even on a terminal
 */
export function createTerminal(hasColor: boolean): Terminal {
  const { stdout, stderr, stdin, env } = process;
  let onOutputError: (() => void) | null = null;
  for (const stream of [stdout, stderr]) {
    stream.on("error", (error: NodeJS.ErrnoException) => {
      if (onOutputError !== null) return onOutputError();
      if (error.code === "EPIPE") process.exit(cliExitCodes.ok);
      if (stream === stdout) stderr.write(`quorumq: standard output: ${explainError(error)}\n`);
      process.exit(cliExitCodes.ioError);
    });
  }
  const colored = hasColor && stdout.isTTY === true && (env["NO_COLOR"] ?? "") === "";
  let callbacks: ((signal: "SIGINT" | "SIGTERM") => void)[] = [];
  const clock = createClock();
  let isSignaled = false;
  let interruptedMs = Number.NEGATIVE_INFINITY;
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    process.on(signal, () => {
      const nowMs = clock.monotonicMs();
      if (signal === "SIGTERM" ? isSignaled : nowMs - interruptedMs <= forwardedSignalMs) return;
      isSignaled = true;
      if (signal === "SIGINT") interruptedMs = nowMs;
      const listeners = callbacks;
      callbacks = [];
      // Either this is a repeated Ctrl-C, or the command has nothing to clean up.
      if (listeners.length === 0)
        process.exit(signal === "SIGINT" ? cliExitCodes.interrupted : 143);
      for (const callback of listeners) callback(signal);
    });
  }
  return {
    env,
    stdin,
    stdout,
    stderr,
    out: (line) => void stdout.write(`${line}\n`),
    note: (line) => void stderr.write(`${line}\n`),
    style: (style, text) => (colored ? styleText(style, text) : text),
    onSignal: (callback) => void callbacks.push(callback),
    onOutputError(callback) {
      onOutputError = callback;
    },
  };
}

/**
 * Applies `printable` to JSON that goes to a terminal. The affected characters occur only inside
 * strings, where their escapes are equivalent.
 */
export function printableJson(json: string, { stdout }: Pick<Terminal, "stdout">): string {
  return stdout.isTTY === true ? printable(json) : json;
}

/**
 * Escapes control characters and directional overrides, so that untrusted text such as a payload
 * cannot move the cursor.
 */
export function printable(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (char) => {
    const code = char.codePointAt(0) ?? 0;
    return `\\u${code.toString(16).padStart(4, "0")}`;
  });
}
