/** When `npm start` builds, and what `npm run release` says without its tools. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, renameSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { makeDirectory } from "./process.ts";

const scripts = fileURLToPath(new URL("../../deploy/build", import.meta.url));

/** Stands for the real build, which takes many seconds. */
const build = `import { mkdirSync, rmSync, writeFileSync } from "node:fs";
rmSync("dist", { recursive: true, force: true });
mkdirSync("dist");
writeFileSync("dist/main.cjs", "");
console.log("built");
if (process.env.EDIT) writeFileSync("src/main.cts", process.env.EDIT);
if (process.env.FAIL) throw new Error("failed");`;

test("npm start builds if and only if an input or an output has changed", (t) => {
  const directory = makeDirectory();
  t.after(directory.remove);
  const at = (path: string) => join(directory.path, path);
  const write = (path: string, text = "{}") => {
    mkdirSync(dirname(at(path)), { recursive: true });
    writeFileSync(at(path), text);
  };
  const builds = (env = {}, flags = ["--if-changed"]) => {
    const options = { cwd: directory.path, env, encoding: "utf8" } as const;
    const { stdout, stderr, status } = spawnSync(
      process.execPath,
      ["deploy/build/main.mjs", ...flags],
      options,
    );
    assert.equal(status, "FAIL" in env ? 1 : 0, stderr);
    return stdout === "built\n";
  };
  write("deploy/build/build.mjs", build);
  write("package.json", '{ "dependencies": {} }');
  write("src/main.cts");
  for (const name of ["main.mjs", "layout.mjs"])
    cpSync(join(scripts, name), at(`deploy/build/${name}`));
  assert.ok(builds());

  utimesSync(at("src/main.cts"), 0, 0);
  for (const path of ["src/docs/a.md", "src/common/api/generated/a.ts", "dist/packages/a.tgz"])
    write(path);
  assert.ok(!builds());

  const changes = [
    () => write("src/main.cts", "[]"),
    () => write("src/dashboard/main.css"),
    () => renameSync(at("src/dashboard/main.css"), at("src/dashboard/other.css")),
    () => write("deploy/build/web.mjs"),
    () => write("tsconfig.json"),
    () => write("package.json", '{ "dependencies": {}, "version": "1" }'),
    () => write("node_modules/.package-lock.json"),
    () => rmSync(at("dist/main.cjs")),
    () => builds({ EDIT: "during the build" }, []),
    () => builds({ FAIL: "1" }, []),
  ];
  for (const change of changes) {
    change();
    assert.ok(builds(), String(change));
  }
  assert.ok(builds({}, []), "npm run build always builds");
  assert.ok(!builds());
});

test("a release names every missing tool", () => {
  const args = [join(scripts, "release.mjs"), "--check-tools"];
  const { status, stderr } = spawnSync(process.execPath, args, {
    env: { PATH: scripts },
    encoding: "utf8",
  });
  assert.equal(status, 1);
  assert.match(stderr, /^release: .*\n.*Python.*\n.*Helm.*\n.*Docker.*\n$/);
});
