/** Classifies the lines of a stack trace, in the formats of JavaScript, Python and Java. */
import type { ExceptionCause, TaskException } from "../../common/base/task/exception.ts";

export interface StackLine {
  /** `origin` is the innermost frame of the application; `text` is not a frame. */
  readonly kind: "origin" | "application" | "library" | "text";
  readonly text: string;
}

const atFrame = /^\s+at \S/u;
const pythonFrame = /^\s+File ".*", line \d+/u;
const libraryPath =
  /[\\/](?:node_modules|site-packages|dist-packages)[\\/]|[ (]node:|[\\/]lib[\\/]python\d|"<frozen |\bat (?:java|jdk)\./u;

/** TypeError: x is not a function */
export function headline({ type, message }: ExceptionCause): string {
  return [type, message].filter(Boolean).join(": ");
}

/** Returns the exception of a task or an attempt; only a message if the worker sent no more. */
export function shownException(failed: {
  readonly error?: string;
  readonly exception?: TaskException;
}): TaskException | null {
  const { error, exception } = failed;
  if (exception !== undefined)
    return headline(exception) || !error ? exception : { ...exception, message: error };
  if (!error) return null;
  // Workers that send no exception often put the stack into the text.
  const frames = error.search(/\n\s+(?:at \S|File ")/u);
  return frames < 0
    ? { message: error }
    : { message: error.slice(0, frames), stack: error.slice(frames) };
}

/** Returns the lines of a stack, without a heading that only repeats the class and message. */
export function stackLines(thrown: ExceptionCause): readonly StackLine[] {
  const { stack = "", message } = thrown;
  // JavaScript writes "Error" for a subclass that sets no name.
  const heading = [headline(thrown), `Error: ${message}`].find(
    (text) => text !== "" && `${stack}\n`.startsWith(`${text}\n`),
  );
  const lines: StackLine[] = [];
  let source: StackLine["kind"] = "text";
  for (const text of stack.slice(heading?.length ?? 0).split(/\r?\n/u)) {
    if (text.trim() === "") continue;
    const isPython = pythonFrame.test(text);
    const isFrame = isPython || atFrame.test(text);
    // A frame without a line number is native code.
    const isOwn = !libraryPath.test(text) && (isPython || /:\d/u.test(text));
    if (isFrame) source = isOwn ? "application" : "library";
    else if (!/^\s/u.test(text)) source = "text";
    // Python prints a frame's source code below it.
    lines.push({ kind: source, text });
  }
  const isOwn = (frame: RegExp) => (line: StackLine) =>
    line.kind === "application" && frame.test(line.text);
  const origin = lines.findLast(isOwn(pythonFrame)) ?? lines.find(isOwn(atFrame));
  return lines.map((line) => (line === origin ? { ...line, kind: "origin" } : line));
}

/** Returns an exception with its causes as plain text, for the clipboard. */
export function exceptionText({ causes = [], ...outer }: TaskException): string {
  const textOf = (thrown: ExceptionCause) =>
    [headline(thrown), ...stackLines(thrown).map(({ text }) => text)].join("\n");
  return [outer, ...causes].map(textOf).join("\nCaused by: ");
}

/** Shortens the path in a location to its last directory and its file: `…/tasks/mail.ts:12:7`. */
export function shortLocation(location: string): string {
  return location.replace(/[^\s("]*[\\/](?=[^\s\\/]+[\\/][^\s\\/]+(?:\s|$))/u, "…/");
}
