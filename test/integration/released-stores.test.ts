/** The stores that save-stores.ts has saved of each release. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { makeDirectory, startServer } from "./process.ts";

const fixtures = fileURLToPath(new URL("../fixtures/stores", import.meta.url));

type Responses = Readonly<Record<string, object>>;

for (const version of readdirSync(fixtures).filter((name) => /^\d/.test(name))) {
  const text = readFileSync(join(fixtures, version, "expected.json"), "utf8");
  for (const [name, responses] of Object.entries<Responses>(JSON.parse(text))) {
    test(`a node finds and delivers the tasks of a ${name} node of ${version}`, async (t) => {
      const directory = makeDirectory();
      execFileSync("tar", ["-C", directory.path, "-xzf", join(fixtures, version, `${name}.tgz`)]);
      const server = await startServer(directory.path);
      t.after(async () => {
        server.signal("SIGKILL");
        await server.ended;
        directory.remove();
      });
      for (const [path, saved] of Object.entries(responses)) {
        const found = (await (await fetch(`${server.url}/v1${path}`)).json()) as object;
        // A later release may add fields.
        assert.deepEqual(found, { ...found, ...saved }, path);
      }
      const claim = await fetch(`${server.url}/v1/tasks/claim/bulk`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ queues: ["mail"], count: 100 }),
      });
      const { tasks } = (await claim.json()) as { tasks: { id: string }[] };
      const paths = Object.keys(responses).filter((path) => path.startsWith("/tasks/"));
      assert.deepEqual(tasks.map(({ id }) => `/tasks/${id}`).sort(), paths.sort());
    });
  }
}
