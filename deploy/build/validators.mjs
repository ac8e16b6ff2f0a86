/** Compiles the schemas of all HTTP bodies at build time, so that nodes do not have to. */
import { StandaloneValidator } from "@fastify/ajv-compiler";
import { tsImport } from "tsx/esm/api";

let compiled;

/** Returns an esbuild plugin that generates the content of src/server/edge/http/built-validators.ts. */
const pluginFor = (loaderOf) => ({
  name: "built-validators",
  setup({ onLoad }) {
    onLoad({ filter: /built-validators\.ts$/ }, async () => {
      compiled ??= compileAll();
      const entry = ({ text, code }) => `[${JSON.stringify(text)}, ${loaderOf(code)}]`;
      const entries = (await compiled).map(entry).join(",\n");
      return { contents: `export const builtValidators = new Map([${entries}]);` };
    });
  },
});

export const builtValidators = pluginFor(
  (code) => `() => { const module = {}; ${code}; return module.exports; }`,
);

/** Keeps the code in strings, which V8 skips much faster than functions that are never called. */
export const quotedValidators = pluginFor((code) => {
  const helpers = [...new Set(code.match(/require\("[^"]+"\)/g))];
  const required = helpers.map((call) => `${call.slice("require(".length, -1)}: ${call}`);
  const body = JSON.stringify(`const module = {}; ${code}; return module.exports;`);
  return `() => new Function("require", ${body})((name) => ({ ${required.join()} })[name])`;
});

/** Returns the JSON of each schema, and the CommonJS module that Ajv writes for it. */
async function compileAll() {
  const load = (path) => tsImport(`../../${path}`, import.meta.url);
  const { features } = await load("src/server/node/features.ts");
  const { allRoutes } = await load("src/server/edge/http/routes/index.ts");
  const { requestSchemasOf, validatorOptions } = await load(
    "src/server/edge/http/schema-compiler.ts",
  );
  const validators = [];
  const storeFunction = ({ text }, code) => validators.push({ text, code });
  const createCompiler = StandaloneValidator({ readMode: false, storeFunction });
  const compile = createCompiler({}, { customOptions: validatorOptions });
  for (const text of requestSchemasOf(allRoutes(features))) {
    compile({ schema: JSON.parse(text), text });
  }
  return validators;
}
