/** Runs commands in the test's own process, which saves the startup of a process for each. */
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { runProgram } from "../../../src/cli/program.ts";
import type { Terminal } from "../../../src/cli/terminal.ts";
import type { CliEnd, CliOptions } from "./run.ts";

/** @param line - the arguments, separated by spaces */
export async function runInProcess(line: string, options: CliOptions): Promise<CliEnd> {
  const output = { stdout: "", stderr: "" };
  const streamOf = (name: keyof typeof output) => {
    const write = (text: unknown) => {
      output[name] += String(text);
    };
    return { write } as unknown as NodeJS.WriteStream;
  };
  const [stdout, stderr] = [streamOf("stdout"), streamOf("stderr")];
  const stdin = Readable.from([Buffer.from(options.stdin ?? "")], { objectMode: false });
  const terminal: Terminal = {
    env: { PATH: process.env["PATH"], QUORUMQ_PROFILES: "/nonexistent", ...options.env },
    stdin: stdin as NodeJS.ReadStream,
    stdout,
    stderr,
    out: (text) => void stdout.write(`${text}\n`),
    note: (text) => void stderr.write(`${text}\n`),
    style: (_style, text) => text,
    onSignal: () => undefined,
    onOutputError: () => undefined,
  };
  const code = await runProgram(line.split(" "), terminal, [], "0");
  return { code, ...output };
}

/** Asserts that an object has these properties, among others. */
export function assertHas(actual: unknown, expected: object): void {
  const record = actual as Readonly<Record<string, unknown>>;
  const found = Object.keys(expected).map((name) => [name, record[name]]);
  assert.deepEqual(Object.fromEntries(found), expected);
}
