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

module.registerHooks(hooks);
