/** Reads files and standard input with a size limit, and with errors that name the source. */
import { isUtf8 } from "node:buffer";
import { exec } from "node:child_process";
import { closeSync, fstatSync, openSync, readSync, statSync } from "node:fs";
import { constants } from "../common/base/constants/index.ts";
import { CliError, cliExitCodes, dataError, inputError, usageError } from "./exit-codes.ts";
import { printable, type Terminal } from "./terminal.ts";

/** More than any node accepts. The node applies its own limit. */
const inputBytesMax = constants.payloadBytesMax + constants.clientInputSlackBytes;
/** More than the longest token, so that the node reports the size of one that is too large. */
const tokenInputBytes = 16 * constants.tokenBytes;

/**
 * Reads a whole file, or standard input for "-".
 * @throws CliError noInput, data
 */
export async function readInput(terminal: Terminal, path: string): Promise<Buffer> {
  return path === "-" ? readStream(terminal.stdin) : readFileBounded(path, inputBytesMax);
}

/** Reads a token from a file, or from standard input for "-". Surrounding whitespace is removed. */
export async function readToken(terminal: Terminal, path: string): Promise<string> {
  const bytes =
    path === "-" ? await readStream(terminal.stdin) : readFileBounded(path, tokenInputBytes);
  if (path !== "-") warnIfReadable(terminal, path);
  const token = bytes.toString("utf8").trim();
  if (token === "") throw new CliError(cliExitCodes.config, "config", `${path}: contains no token`);
  return token;
}

/**
 * Runs a shell command and returns its output as the token.
 * @throws CliError config, with the end of the command's standard error
 */
export async function runForToken(command: string): Promise<string> {
  const { ok, stdout, stderr } = await new Promise<{
    readonly ok: boolean;
    readonly stdout: string;
    readonly stderr: string;
  }>((resolve) => {
    const bounds = { timeout: constants.clientTokenWaitMs, maxBuffer: tokenInputBytes };
    exec(command, bounds, (error, out, errorOutput) => {
      resolve({ ok: error === null, stdout: out, stderr: errorOutput });
    });
  });
  const token = stdout.trim();
  if (ok && token !== "") return token;
  const why = printable(stderr.trim().slice(-200));
  throw new CliError(cliExitCodes.config, "config", `token command: printed no token: ${why}`);
}

/**
 * Warns if other users can read the file, as ssh does for keys. The file is still accepted, because
 * container secrets are often mounted that way.
 */
function warnIfReadable(terminal: Terminal, path: string): void {
  const { mode, uid } = statSync(path);
  if (process.platform === "win32" || uid !== process.getuid?.() || (mode & 0o044) === 0) return;
  terminal.note(`quorumq: ${printable(path)}: other users can read this token; chmod 600 it`);
}

async function readStream(stream: NodeJS.ReadStream): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let size = 0;
  for await (const chunk of stream as AsyncIterable<Buffer>) {
    size += chunk.length;
    if (size > inputBytesMax) throw tooLarge("standard input", inputBytesMax);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

function readFileBounded(path: string, bytesMax: number): Buffer {
  let file: number | null = null;
  try {
    file = openSync(path, "r");
    const stats = fstatSync(file);
    if (stats.isDirectory()) throw inputError(path, "is a directory; name a file");
    if (stats.size > bytesMax) throw tooLarge(path, bytesMax);
    // Read one byte over the limit, because a pipe or a growing file has no reliable size.
    const buffer = Buffer.alloc(bytesMax + 1);
    let length = 0;
    for (;;) {
      const count = readSync(file, buffer, length, buffer.length - length, null);
      if (count === 0) return Buffer.from(buffer.subarray(0, length));
      length += count;
      if (length > bytesMax) throw tooLarge(path, bytesMax);
    }
  } catch (error) {
    if (error instanceof CliError) throw error;
    throw inputError(path, error);
  } finally {
    if (file !== null) closeSync(file);
  }
}

function tooLarge(what: string, bytesMax: number): CliError {
  return new CliError(cliExitCodes.data, "payload_too_large", `${what}: over ${bytesMax} bytes`);
}

/**
 * Validates a JSON value and returns its original bytes, so that numbers keep their digits. A byte
 * order mark and surrounding whitespace are removed.
 * @param hasRawFlag - whether the command has `--raw`, which an error then suggests
 * @throws CliError data if the input is not UTF-8 or not JSON
 */
export function jsonBytes(given: Buffer, what: string, hasRawFlag = true): Buffer {
  const raw = (hint: string) => (hasRawFlag ? hint : "");
  if (!isUtf8(given)) {
    throw dataError(`${what}: is not UTF-8${raw("; --raw keeps the bytes as they are")}`);
  }
  const text = given.toString("utf8").trim();
  if (text === "") throw dataError(`${what}: empty; use null for an empty JSON value`);
  try {
    JSON.parse(text);
  } catch {
    throw dataError(`${what}: not JSON; quote a string as '"text"'${raw(", or use --raw")}`);
  }
  return Buffer.from(text);
}

/** Reads an optional JSON payload from an argument or from `--file`. @throws CliError */
export async function readPayload(terminal: Terminal, text?: string, file?: string) {
  if (text !== undefined && file !== undefined) {
    throw usageError("payload: give it once, as an argument or by --file");
  }
  const given = file === undefined ? text : await readInput(terminal, file);
  return given === undefined ? undefined : jsonBytes(Buffer.from(given), "payload", false);
}
