import { createRequire } from "node:module";

/** The accessibility checker, as a script for a page. */
export const axePath = createRequire(import.meta.url).resolve("axe-core/axe.min.js");
