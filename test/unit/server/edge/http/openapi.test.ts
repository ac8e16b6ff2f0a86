/** Checks that the OpenAPI document is valid and matches the server's behavior. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { createConfig, lintFromString } from "@redocly/openapi-core";
import { granted, taskView } from "./fakes/router.ts";
import { closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
let text: string;
let paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>;

interface Operation {
  readonly requestBody?: {
    readonly content: { readonly "application/json": { readonly example: unknown } };
  };
  readonly responses: Readonly<Record<string, unknown>>;
}

before(async () => {
  http = await startHttp({ webhookSecrets: () => ["whsec_"] });
  const response = await http.get("/openapi.json");
  assert.equal(response.status, 200);
  text = response.text;
  paths = response.body["paths"] as typeof paths;
});
after(closeAll);

describe("/openapi.json", () => {
  test("passes the linter's recommended rules, examples included", async () => {
    const rules = {
      "no-invalid-schema-examples": "error",
      "no-invalid-media-type-examples": "error",
      "no-invalid-parameter-examples": "error",
    } as const;
    const config = await createConfig({ extends: ["recommended-strict"], rules });
    const problems = await lintFromString({ source: text, config });
    const reported = problems.map(({ ruleId, message, location }) => {
      return `${ruleId}: ${message} at ${location[0]?.pointer ?? ""}`;
    });
    assert.deepEqual(reported, []);
  });

  test("the linter detects a planted error", async () => {
    const config = await createConfig({ extends: ["recommended-strict"] });
    const source = text.replace('"operationId":"createTask"', '"operationId":"createTasks"');
    assert.ok((await lintFromString({ source, config })).length > 0);
  });

  test("every example request is accepted and gets a documented status", async () => {
    http.router.stubClaim = ({ workerId }) => granted(workerId, ["1"]);
    http.router.stubResult = async () => null;
    let sent = 0;
    for (const [path, item] of Object.entries(paths)) {
      const { post } = item;
      if (post === undefined) continue;
      const url = path.replace("{id}", taskView().id).replace(/\{\w+\}/u, "mail");
      const example = post.requestBody?.content["application/json"].example;
      const response = await http.post(`/v1${url}`, example);
      assert.ok(
        Object.hasOwn(post.responses, String(response.status)),
        `${path}: ${response.text}`,
      );
      assert.ok(response.status < 300, `${path}: ${response.text}`);
      sent++;
    }
    assert.ok(sent >= 15, `${sent}`);
  });
});
