import { describe } from "node:test";
import { createVolatileEngine, VolatileFiles } from "../../../src/testing/node/volatile-store.ts";
import { runFilesSuite } from "../../contract/files-suite.ts";
import { ranges, readsAndWrites } from "../../contract/kv-suite.ts";

// It is never reopened or damaged, so the rest of the contract does not apply.
describe("the store of a test server", () => {
  const open = () => createVolatileEngine(new VolatileFiles()).open("/", { createIfMissing: true });
  readsAndWrites(open);
  ranges(open);
});

runFilesSuite("the files of a test server", () => {
  const files = new VolatileFiles();
  files.makeDirectorySync("/data");
  return { files, root: "/data", end: () => undefined };
});
