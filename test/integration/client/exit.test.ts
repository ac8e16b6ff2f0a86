/** Nothing of a closed client keeps its process alive. */
import { execFile } from "node:child_process";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";
import { makeDirectory, type Server, startServer } from "../process.ts";

const sdk = new URL("../../../dist/client/index.js", import.meta.url);
const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(directory.path);
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

const abandon = (name: string, options: string, body: string, meanwhile = "") => `
  const hang = () => new Promise(() => begin());
  const job = defineTask({ name: "${name}", options: ${options}, handler: (_, { step }) => ${body} });
  const { id } = await client.tasks.enqueue(job, {});
  const worker = client.createWorker({ tasks: [job] });
  await Promise.all([worker.start(), begun]);
  ${meanwhile}
  await worker.stop({ graceSeconds: 0 });`;

const limit = "{ timeLimitSeconds: 3600 }";
const hangingStep = `step.run("hang", hang, ${limit})`;
const cancel = `
  const canceled = new Promise((resolve) => worker.on("canceled", resolve));
  await Promise.all([canceled, client.tasks.cancel(id, { force: true })]);`;
const scripts = {
  "an abandoned handler with a time limit": abandon("a", limit, "hang()"),
  "an abandoned step with a time limit": abandon("b", "{}", hangingStep),
  "a canceled handler with a time limit": abandon("c", limit, "hang()", cancel),
  "a canceled step with a time limit": abandon("d", "{}", hangingStep, cancel),
  "an owner with a long lease": `
    await client.groups.createOwner({ group: "g", ttlSeconds: 3600, onAcquire() {} }).start();
    await client.groups.get("g");`,
};

describe("a process exits when its client is closed", { concurrency: true }, () => {
  for (const [name, script] of Object.entries(scripts)) {
    test(`after ${name}`, async () => {
      const program = `
        import { createClient, defineTask } from "${sdk}";
        const client = createClient("${server.url}");
        let begin;
        const begun = new Promise((resolve) => (begin = resolve));
        ${script}
        await client.close();`;
      const options = { timeout: 60_000, killSignal: "SIGKILL" } as const;
      await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], options);
    });
  }
});
