import { createRequire } from "node:module";

// The tool reads JSX from its release 18 on, which needs Node 22. Until then its parser is told here.
const swc = createRequire(import.meta.url)("@swc/core");
const { parseFileSync } = swc;
swc.parseFileSync = (file, given) =>
  parseFileSync(file, file.endsWith(".tsx") ? Object.assign({ tsx: true }, given) : given);

export const { cruise } = await import("dependency-cruiser");
