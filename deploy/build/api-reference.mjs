/**
 * Generates the SDK's API reference from the docstrings of the exports of `quorumq`.
 *
 *   node deploy/build/api-reference.mjs           writes dist/client/API.md
 *   node deploy/build/api-reference.mjs --check   only verifies that it generates without warnings
 */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Application } from "../../.ci/tools/typedoc.mjs";
import { entries, root } from "./layout.mjs";

const path = join(root, "dist/client/API.md");

const out = mkdtempSync(join(tmpdir(), "quorumq-api-"));
try {
  const text = await generate();
  if (!process.argv.includes("--check")) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
  }
} finally {
  rmSync(out, { recursive: true });
}

async function generate() {
  const app = await Application.bootstrapWithPlugins({
    entryPoints: [join(root, entries.sdk)],
    tsconfig: join(root, "src/tsconfig.json"),
    plugin: ["typedoc-plugin-markdown"],
    logLevel: "Warn",
    treatWarningsAsErrors: true,
    // Type errors are reported by `npm run check:types`.
    skipErrorChecking: true,
    disableSources: true,
    readme: "none",
    name: "quorumq",
    outputs: [{ name: "markdown", path: out }],
    outputFileStrategy: "modules",
    entryFileName: "API.md",
    hidePageHeader: true,
    hideBreadcrumbs: true,
    excludeExternals: true,
    excludePrivate: true,
    groupOrder: ["Functions", "Classes", "Interfaces", "Type Aliases"],
    classPropertiesFormat: "table",
    excludeInternal: true,
    useCodeBlocks: true,
    expandObjects: true,
    parametersFormat: "table",
    interfacePropertiesFormat: "table",
    typeAliasPropertiesFormat: "table",
    typeDeclarationFormat: "table",
  });
  const project = await app.convert();
  if (project === undefined || app.logger.hasErrors()) throw new Error("TypeDoc failed");
  await app.generateOutputs(project);
  if (app.logger.hasErrors() || app.logger.hasWarnings())
    throw new Error("TypeDoc reported warnings");
  return readFileSync(join(out, "API.md"), "utf8");
}
