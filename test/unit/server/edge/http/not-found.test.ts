import assert from "node:assert/strict";
import { after, test } from "node:test";
import { assertRejected, closeAll, startHttp } from "./harness.ts";

after(closeAll);

test("a path with an extra slash gets 404 with the correct path as a hint", async () => {
  const http = await startHttp();
  for (const path of ["/v1/tasks/", "//v1/tasks", "/v1//tasks?limit=1"]) {
    const response = await http.post(path, {});
    assertRejected(response, 404, "not_found");
    const { error } = response.body as { error: string };
    assert.equal(error, "no such route; without the extra slash: /v1/tasks");
  }
});
