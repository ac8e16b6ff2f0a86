/** Runs the example of src/docs/features/transactions.md. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { DocumentBlocks } from "../document-blocks.ts";
import { makeDirectory, startServer } from "../process.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));

test("the example creates its task only once", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const blocks = new DocumentBlocks("src/docs/features/transactions.md");
  const script = blocks.take("js", "openSession").replace("http://127.0.0.1:8080", server.url);
  for (const expected of ["created\n", "precondition_failed\n"]) {
    const args = ["--input-type=module", "--eval", script];
    assert.equal(
      (await promisify(execFile)(process.execPath, args, { cwd: root })).stdout,
      expected,
    );
  }
  assert.deepEqual(blocks.left(), []);
});
