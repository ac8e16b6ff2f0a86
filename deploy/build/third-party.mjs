/** Records the packages that the bundler included in dist/: their licenses, and an SBOM. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { dependencies, manifest as repository, root } from "./layout.mjs";

const readJson = (path) => JSON.parse(readFileSync(path, "utf8"));

/** Writes THIRD-PARTY.txt and sbom.cdx.json of a package from the metafiles of esbuild's results. */
export function writeThirdParty(name, outdir, results) {
  const inputs = results.flatMap(({ metafile }) => Object.keys(metafile.inputs));
  const folders = inputs.flatMap(
    (path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? [],
  );
  const packages = new Map();
  for (const folder of [...new Set(folders)].sort()) {
    const path = join(root, folder);
    const manifest = readJson(join(path, "package.json"));
    packages.set(purlOf(manifest), { path, manifest });
  }
  const bundled = [...packages.values()];
  const sbom = createSbom({ ...repository, name, dependencies: dependencies[name] }, bundled);
  writeFileSync(join(root, outdir, "THIRD-PARTY.txt"), formatLicenses(bundled));
  writeFileSync(join(root, outdir, "sbom.cdx.json"), `${JSON.stringify(sbom, null, 2)}\n`);
}

/**
 * Returns the SBOM of a release: the libraries that either package bundles, and all that the lock file
 * installs with them, which are also those of the image.
 */
export function createReleaseSbom() {
  const locked = Object.entries(readJson(join(root, "package-lock.json")).packages)
    .filter(([path, { dev }]) => path !== "" && !dev)
    .map(([path, entry]) => componentOf({ name: path.split("node_modules/").at(-1), ...entry }));
  const built = ["dist", "dist/client"].flatMap(
    (folder) => readJson(join(root, folder, "sbom.cdx.json")).components,
  );
  const components = new Map([...built, ...locked].map((one) => [one.purl, one]));
  return documentOf(repository, [...components.values()]);
}

function formatLicenses(bundled) {
  const sections = bundled.map(({ path, manifest: { name, version, license } }) => {
    const file = readdirSync(path).find((entry) => /^licen[cs]e/i.test(entry));
    const text = file === undefined ? "" : readFileSync(join(path, file), "utf8").trim();
    return `${name} ${version} (${license})\n\n${text}\n`;
  });
  const heading = "The following packages are bundled into dist/ and otherwise unmodified:\n";
  return [heading, ...sections].join(`\n${"-".repeat(80)}\n\n`);
}

/** Returns the SBOM of a package, which lists the bundled packages and the declared dependencies. */
function createSbom(own, bundled) {
  const installed = Object.entries(own.dependencies).map(([name, version]) => ({ name, version }));
  const components = [...bundled.map(({ manifest }) => manifest), ...installed].map(componentOf);
  return documentOf(own, components);
}

/** Returns a CycloneDX 1.6 document. It has no timestamp or serial number, so it is reproducible. */
function documentOf(own, components) {
  return {
    bomFormat: "CycloneDX",
    specVersion: "1.6",
    version: 1,
    metadata: { component: { ...componentOf(own), type: "application" } },
    components,
    dependencies: [{ ref: purlOf(own), dependsOn: components.map(({ purl }) => purl) }],
  };
}

function componentOf({ name, version, license }) {
  const purl = purlOf({ name, version });
  const licenses = typeof license === "string" ? [{ expression: license }] : undefined;
  return { type: "library", "bom-ref": purl, name, version, purl, licenses };
}

function purlOf({ name, version }) {
  return `pkg:npm/${name.replace("@", "%40")}@${version}`;
}
