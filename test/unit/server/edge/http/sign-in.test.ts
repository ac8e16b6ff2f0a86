/** The dashboard's sign-in routes: what they reject before contacting an issuer. */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { SignIn } from "../../../../../src/server/auth/sign-in.ts";
import { closeAll, startHttp } from "./harness.ts";

after(closeAll);

test("sign-in steps accept only strings of limited length and a plain dashboard URL", async () => {
  const calls: unknown[] = [];
  const signIn: Pick<SignIn, "offers" | "begin" | "renew"> = {
    offers: () => [{ issuer: "https://issuer", label: "Acme" }],
    begin: async (...given) => {
      calls.push(given);
      return { url: "https://issuer/auth", state: "s", nonce: "n", verifier: "v" };
    },
    renew: () => Promise.reject(new Error("never requested")),
  };
  const http = await startHttp({ signIn: signIn as SignIn });
  const offers = await http.get("/dashboard/sign-in");
  assert.deepEqual(offers.body, { issuers: signIn.offers() });

  const page = "https://queue.example.com/q/";
  const begun = await http.post("/dashboard/sign-in/begin", { issuer: "https://issuer", page });
  assert.equal(begun.body["url"], "https://issuer/auth");
  assert.deepEqual(calls, [["https://issuer", page]]);

  const rejected: readonly [string, object, string][] = [
    ["begin", { issuer: "https://issuer", page: "javascript:alert(1)" }, "page"],
    ["begin", { issuer: "https://issuer", page: `${page}?to=elsewhere` }, "page"],
    ["begin", { page }, "issuer"],
    ["renew", { issuer: "https://issuer", refreshToken: "x".repeat(13_000) }, "refreshToken"],
    ["renew", { issuer: ["https://issuer"], refreshToken: "x" }, "issuer"],
  ];
  for (const [step, body, field] of rejected) {
    const { status, body: answer } = await http.post(`/dashboard/sign-in/${step}`, body);
    assert.deepEqual([status, answer["field"]], [400, field]);
  }
  assert.equal((await http.post("/dashboard/sign-in/begin", [])).status, 400);
  assert.equal((await http.post("/dashboard/sign-in/other", {})).status, 404);
  assert.ok(http.logLines.some((line) => line.includes("page must be the dashboard's address")));
});
