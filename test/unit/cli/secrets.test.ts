/** Tests where the CLI sends secrets, and how it escapes task data on a terminal. */
import assert from "node:assert/strict";
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { inheritedEnvironment } from "../../../src/cli/child-environment.ts";
import { type ConnectionFlags, resolveConnection, tokenText } from "../../../src/cli/connection.ts";
import { Output } from "../../../src/cli/output.ts";
import type { Terminal } from "../../../src/cli/terminal.ts";

const directory = mkdtempSync(join(tmpdir(), "quorumq-"));
after(() => rmSync(directory, { recursive: true, force: true }));
mkdirSync(join(directory, "profiles"));

interface FakeTerminal {
  readonly terminal: Terminal;
  readonly notes: string[];
  readonly lines: string[];
}

function terminalOf(env: Readonly<Record<string, string>> = {}, isTTY = false): FakeTerminal {
  const notes: string[] = [];
  const lines: string[] = [];
  const stdout = { isTTY, write: (text: string) => lines.push(text) };
  const terminal = {
    env: { QUORUMQ_PROFILES: directory, ...env },
    stdout: stdout as unknown as NodeJS.WriteStream,
    stdin: process.stdin,
    stderr: process.stderr,
    out: (line: string) => void lines.push(line),
    note: (line: string) => void notes.push(line),
    style: (_style: unknown, text: string) => text,
    onSignal: () => undefined,
    onOutputError: () => undefined,
  };
  return { terminal, notes, lines };
}

test("a child process inherits the environment without QuorumQ's secrets, unless requested", () => {
  const env = {
    PATH: "/bin",
    DATABASE_URL: "postgres://u:needed@db/x",
    QUORUMQ_URL: "http://u:hidden@queue:8080,http://other:8080",
    QUORUMQ_FENCING_TOKEN: "7",
    QUORUMQ_TOKEN: "hidden",
    QUORUMQ_TOKEN_FILE: "/hidden",
    QUORUMQ_RAFT_SECRET: "hidden",
    QUORUMQ_AUTH_WORKER_CONFIG: "hidden",
    QUORUMQ_AUTH_TOKENS_FILE: "/hidden",
    WORKER_AUTH_CONFIG: "hidden",
  };
  assert.deepEqual(inheritedEnvironment(env, { keepsSecrets: false }), {
    PATH: "/bin",
    DATABASE_URL: "postgres://u:needed@db/x",
    QUORUMQ_URL: "http://queue:8080,http://other:8080",
    QUORUMQ_FENCING_TOKEN: "7",
  });
  assert.deepEqual(inheritedEnvironment(env, { keepsSecrets: true }), env);
});

const profile = { url: "https://queue.example.com", token: "the-token" };

const cases: readonly [flags: ConnectionFlags, isSent: boolean][] = [
  [{}, true],
  [{ url: "https://queue.example.com/" }, true],
  [{ url: "https://evil.example.com" }, false],
  [{ url: "http://queue.example.com" }, false],
  [{ url: "https://queue.example.com,https://evil.example.com" }, false],
];

for (const [flags, isSent] of cases) {
  test(`a profile's token is sent only to the profile's addresses: ${JSON.stringify(flags)}`, async () => {
    writeFileSync(join(directory, "profiles", "prod.json"), JSON.stringify(profile), {
      mode: 0o600,
    });
    const { terminal, notes } = terminalOf();
    const connection = await resolveConnection(terminal, { ...flags, profile: "prod" });
    assert.equal(connection.token, isSent ? "the-token" : "");
    assert.equal(notes.length, Number(!isSent));
    for (const note of notes) assert.match(note, /the token of profile prod is not sent to/u);
  });
}

test("an explicit token is sent to an explicit address", async () => {
  const { terminal, notes } = terminalOf({ QUORUMQ_TOKEN: "given" });
  const flags = { profile: "prod", url: "https://other.example.com" };
  assert.equal((await resolveConnection(terminal, flags)).token, "given");
  assert.deepEqual(notes, []);
});

test("warns about a token file that other users can read", async () => {
  const tokenFile = join(directory, "token");
  writeFileSync(tokenFile, "secret\n");
  for (const [mode, count] of [
    [0o644, 1],
    [0o640, 1],
    [0o600, 0],
    [0o400, 0],
  ] as const) {
    chmodSync(tokenFile, mode);
    const { terminal, notes } = terminalOf();
    const { token } = await resolveConnection(terminal, { tokenFile });
    assert.equal(await tokenText(token), "secret");
    assert.equal(notes.length, count, `${mode.toString(8)}: ${notes.join()}`);
  }
});

test("JSON output escapes control and bidirectional characters only on a terminal", () => {
  const payload = "\u009b2J\u007f\u202egpj.exe\u200f\u061c";
  const task = { payload, payloadText: JSON.stringify(payload) };
  for (const isTTY of [true, false]) {
    const { terminal, lines } = terminalOf({}, isTTY);
    const output = new Output(terminal, true);
    output.print(task, () => []);
    output.line(task);
    output.listItem("tasks", task);
    output.endList("tasks");
    output.failure(new Error(payload));
    const text = lines.join("\n");
    assert.equal(/[\u007f-\u009f]|\p{Bidi_Control}/u.test(text), !isTTY);
    assert.deepEqual(JSON.parse(lines[0] as string), { payload });
  }
});
