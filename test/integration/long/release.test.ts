/**
 * Builds the files of a release, installs each into an empty place, and follows the first guide with
 * it. TEST_RELEASE names a folder with existing files to test instead.
 *
 * Needs registries for npm, pip and the base image, and the ports of deploy/compose.yaml.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { program, requires } from "../../prerequisites.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { helm, render } from "../helm.ts";
import { type Env, freePorts, launchServer, makeDirectory, untilReady } from "../process.ts";
import { until } from "../shard-processes.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const { version } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
const docker = { ...program("docker", "info"), name: "a Docker engine" };

describe("a release", requires(docker, helm, program("python3")), () => {
  const directory = makeDirectory();
  const given = process.env["TEST_RELEASE"];
  const folder = resolve(given ?? join(directory.path, "release"));
  const files = {
    sdk: join(folder, `quorumq-${version}.tgz`),
    server: join(folder, `quorumq-server-${version}.tgz`),
    wheel: join(folder, `quorumq-${version}-py3-none-any.whl`),
    image: join(folder, `quorumq-image-${version}.tar`),
    chart: join(folder, `quorumq-chart-${version}.tgz`),
    sbom: join(folder, `quorumq-${version}.cdx.json`),
  };
  const project = join(directory.path, "project");
  const guide = new DocumentBlocks("src/docs/guide/first-task.md");
  let image = "";

  /** Runs a script, and returns its standard output. */
  async function run(script: string, cwd = project, env: Env = {}): Promise<string> {
    const options = { cwd, env: { ...process.env, ...env }, maxBuffer: 64 * 1024 * 1024 };
    return (await promisify(execFile)("bash", ["-euc", script], options)).stdout;
  }

  /** Starts the program that `npx quorumq serve` starts in the project, and returns its URL. */
  async function serve(t: TestContext): Promise<string> {
    const data = makeDirectory();
    const command = join(project, "node_modules/.bin/quorumq");
    const server = await launchServer(data.path, {}, undefined, command);
    t.after(async () => {
      server.signal("SIGTERM");
      await server.ended;
      data.remove();
    });
    await untilReady(server);
    return server.url;
  }

  async function followGuide(url: string): Promise<void> {
    for (const name of ["tasks.ts", "main.ts", "many.ts"]) {
      const text = guide.take("ts", `// ${name}`);
      writeFileSync(join(project, name), text.replace("http://localhost:8080", url));
    }
    for (const command of ["npx tsx main.ts", "npx tsx many.ts"]) {
      const output = await run(command, project, { QUORUMQ_URL: url });
      assert.equal(`$ ${command}\n${output}`, guide.take("console", command));
    }
    assert.deepEqual(guide.left(), []);
    assert.match(await run("npx quorumq task list", project, { QUORUMQ_URL: url }), /welcome-mail/);
    const dashboard = await fetch(url, { headers: { accept: "text/html" } });
    assert.match(await dashboard.text(), /<html/);
  }

  before(async () => {
    if (given === undefined) {
      const name = `quorumq-test-${process.pid}`;
      await run(`node deploy/build/release.mjs --image ${name} "${folder}"`, root);
      // Only the archive must provide the image.
      await run(`docker image rm --no-prune ${name}:${version}`, root);
    }
    const loaded = await run(`docker load --input "${files.image}"`, root);
    image = /^Loaded image: (.+)$/m.exec(loaded)?.[1] ?? assert.fail(loaded);
    mkdirSync(project);
    writeFileSync(join(project, "package.json"), '{ "type": "module" }');
    await run(`npm install "${files.sdk}" && npm install --save-dev "${files.server}"`);
    const [install = "", start] = guide.take("sh", "npm install").split("\n");
    assert.equal(start, "npx quorumq serve");
    await run(install);
  });

  after(async () => {
    directory.remove();
    if (given === undefined && image !== "") await run(`docker image rm ${image}`, root);
  });

  test("has a checksum of every file", async () => {
    const checked = await run("sha256sum --check SHA256SUMS", folder, { LC_ALL: "C" });
    const names = Object.values(files).map((path) => path.slice(folder.length + 1));
    assert.deepEqual(checked.trim().split("\n").sort(), names.map((one) => `${one}: OK`).sort());
    assert.deepEqual(readdirSync(folder).sort(), [...names, "SHA256SUMS"].sort());
  });

  test("has npm packages that run the first guide", async (t) => {
    assert.equal(await run("npx quorumq --version"), `${version}\n`);
    await followGuide(await serve(t));
  });

  test("has a wheel that runs the first Python example", async (t) => {
    const cwd = join(directory.path, "python");
    mkdirSync(cwd);
    const page = new DocumentBlocks("src/docs/reference/python.md");
    for (const name of ["tasks.py", "worker.py", "produce.py"])
      writeFileSync(join(cwd, name), page.take("python", `# ${name}\n`));
    await run(`python3 -m venv venv && venv/bin/pip install "${files.wheel}"`, cwd);
    const script = "venv/bin/python worker.py & trap 'kill $!' EXIT; venv/bin/python produce.py";
    const output = await run(script, cwd, { QUORUMQ_URL: await serve(t) });
    assert.equal(output, "sent to ada@example.org\n");
  });

  test("has an image that runs the first guide", async (t) => {
    // The node advertises its own gRPC port, so each port is the same inside and outside.
    const { http, grpc } = await freePorts();
    const options = [
      `--env QUORUMQ_INSECURE=true --env PORT=${http} --env PRODUCER_STREAM_ADDR=:${grpc}`,
      ...[http, grpc].map((port) => `--publish 127.0.0.1:${port}:${port}`),
    ];
    const id = (await run(`docker run --detach --init ${options.join(" ")} ${image}`)).trim();
    t.after(() => run(`docker rm --force --volumes ${id}`));
    const health = `docker inspect --format '{{.State.Health.Status}}' ${id}`;
    await until("a healthy container", async () => (await run(health)) === "healthy\n");
    await followGuide(`http://127.0.0.1:${http}`);
  });

  test("has an image whose Compose cluster survives the loss of its leader", async () => {
    await run(`docker tag ${image} quorumq:local && deploy/test-compose.sh`, root);
  });

  test("has an SBOM that lists every npm library of the image", async () => {
    const list = "find node_modules -regex '.*node_modules/\\(@[^/]*/\\)?[^/]*/package.json'";
    const paths = await run(`docker run --rm --entrypoint env ${image} ${list}`);
    const read = `process.argv.slice(1).map((path) => JSON.parse(fs.readFileSync(path))).map((one) => one.name + "@" + one.version).join()`;
    const args = `--print '${read}' ${paths.replaceAll("\n", " ")}`;
    const installed = (await run(`docker run --rm --entrypoint node ${image} ${args}`)).trim();
    const { metadata, components } = JSON.parse(readFileSync(files.sbom, "utf8"));
    const listed = [metadata.component, ...components].map((one) => `${one.name}@${one.version}`);
    assert.match(installed, /classic-level@/);
    assert.deepEqual(
      installed.split(",").filter((library) => !listed.includes(library)),
      [],
    );
  });

  // helm.test.ts runs the pods of that chart as processes. Installing it needs Kubernetes.
  test("has a chart that differs from the repository's only in its image", async () => {
    const options = "--namespace queues --set existingSecret=own";
    await run(`helm lint ${options} "${files.chart}"`);
    assert.equal(
      await run(`helm template quorumq ${options} "${files.chart}"`),
      render({ image: { repository: image.slice(0, -version.length - 1), tag: version } }),
    );
  });
});
