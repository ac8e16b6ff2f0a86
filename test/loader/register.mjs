/**
 * Lets Node import the project's TypeScript files:
 *
 *   node --import ./test/loader/register.mjs test/unit/engine/queue/tables.test.ts
 *
 * Unlike tsx, this loader does not wrap each function in a call that names it, which costs a
 * third of the tests' run time.
 */
import module from "node:module";
import * as hooks from "./hooks.mjs";

// `register` costs two round trips to another thread per import. Early versions of `registerHooks`, such as
// that of Node.js 24.0, cannot load the CommonJS dependencies through these hooks.
const [major, minor] = process.versions.node.split(".").map(Number);
if (major > 25 || (major === 24 && minor >= 24)) module.registerHooks(hooks);
else module.register("./hooks.mjs", import.meta.url);
