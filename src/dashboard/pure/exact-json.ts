/**
 * Lossless JSON numbers. JavaScript numbers have 53 bits, so a 64-bit id would change, and 1.0
 * would become 1. Such a number is kept as text; all others are plain numbers.
 */

/** A number whose text does not survive a round trip through a JavaScript number. */
export class ExactNumber {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

/** Matches whole strings too, so that digits inside them are not mistaken for numbers. */
const stringsAndNumbers = /"(?:[^"\\]|\\.)*"|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/gu;
const isPlain = (text: string): boolean => String(Number(text)) === text;

/** @throws SyntaxError */
export function parseExact(text: string): unknown {
  const mark = freeMark(text);
  let isMarked = false;
  const marked = text.replace(stringsAndNumbers, (token) => {
    if (token.startsWith('"') || isPlain(token)) return token;
    isMarked = true;
    return `"${mark.escaped}${token}"`;
  });
  if (!isMarked) return JSON.parse(text);
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(mark.plain)
      ? new ExactNumber(value.slice(1))
      : value,
  );
}

/** Serializes a value as JSON; on one line if `indent` is 0. */
export function writeExact(value: unknown, indent = 2): string {
  const plain = JSON.stringify(value) ?? "null";
  const mark = freeMark(plain);
  const text = JSON.stringify(
    value,
    (_, one) => (one instanceof ExactNumber ? mark.plain + one.text : one),
    indent,
  );
  if (text === undefined) return "null";
  const escaped = mark.escaped.replace("\\", "\\\\");
  return text.replace(new RegExp(`"${escaped}([^"]*)"`, "gu"), "$1");
}

const stringsAndPunctuation = /"(?:[^"\\]|\\.)*"|[[\]{},:]/gu;

/**
 * Returns the original text of a member of a JSON object. Parsing would lose its whitespace, its
 * escapes and the order of numeric keys.
 */
export function rawMember(object: string, name: string): string | undefined {
  let depth = 0;
  let previous = "";
  let from = -1;
  for (const { 0: token, index } of object.matchAll(stringsAndPunctuation)) {
    if (depth === 1 && from >= 0 && (token === "," || token === "}")) {
      return object.slice(from, index).trim();
    }
    if (depth === 1 && token === ":" && previous === JSON.stringify(name)) from = index + 1;
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    previous = token;
  }
  return undefined;
}

/** Serializes an object with one more member, whose value is given as JSON text. */
export function withRawMember(object: object, name: string, raw: string): string {
  const others = writeExact(object, 0).slice(1, -1);
  return `{${others}${others && ","}${JSON.stringify(name)}:${raw}}`;
}

/** Returns a control character that the JSON text does not contain. JSON always escapes these. */
function freeMark(text: string): { readonly plain: string; readonly escaped: string } {
  for (let code = 0x0e; code < 0x1f; code++) {
    const escaped = `\\u00${code.toString(16).padStart(2, "0")}`;
    if (!text.toLowerCase().includes(escaped)) return { plain: String.fromCharCode(code), escaped };
  }
  throw new SyntaxError("the text has every control character");
}
