import { deepEqual } from "node:assert/strict";
import { test } from "node:test";
import { Command } from "commander";
import { requestFlags } from "../../../src/cli/request-flags.ts";

test("a list flag takes commas and repetitions, and leaves the next argument alone", () => {
  const flags = requestFlags("purgeQueue");
  const command = new Command().argument("<queue>");
  flags.addTo(command as Parameters<typeof flags.addTo>[0]);
  command.parse(["--state", "failed,canceled", "--state", "expired", "mail"], { from: "user" });
  deepEqual(flags.read(command.opts()), { states: ["failed", "canceled", "expired"] });
  deepEqual(command.args, ["mail"]);
});
