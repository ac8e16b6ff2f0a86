import assert from "node:assert/strict";
import { test } from "node:test";
import { fallbackHost, unmapAddress } from "../../../../src/common/base/listener.ts";

const errorOf = (code: string) => Object.assign(new Error(code), { code });

test("the wildcard falls back to IPv4 only if the kernel has no IPv6", () => {
  assert.equal(fallbackHost("::", errorOf("EAFNOSUPPORT")), "0.0.0.0");
  assert.throws(() => fallbackHost("::", errorOf("EADDRINUSE")), /EADDRINUSE/);
});

test("a specific IPv6 address is never replaced by a wildcard", () => {
  assert.throws(() => fallbackHost("::1", errorOf("EAFNOSUPPORT")), /EAFNOSUPPORT/);
});

test("IPv4 clients of a dual-stack listener have IPv4 addresses", () => {
  assert.deepEqual(["::ffff:10.0.0.1", "fd00::1"].map(unmapAddress), ["10.0.0.1", "fd00::1"]);
});
