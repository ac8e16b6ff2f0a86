import assert from "node:assert/strict";
import { test } from "node:test";
import { Cursors } from "../../../../src/common/api/cursor.ts";

const scope = ["acme", "tasks", "ready", ""];
const position = Buffer.from("018f0000000070008000000000ab00ff", "hex");
const cursors = new Cursors("the nodes' secret");

test("a cursor decodes to its position on every node with the same secret", () => {
  const text = cursors.encode(scope, position);
  assert.match(text, /^[A-Za-z0-9_-]{1,320}$/u);
  assert.deepEqual(new Cursors("the nodes' secret").decode(scope, text), position);
});

test("a cursor holds the longest key of a value", () => {
  const key = Buffer.alloc(1024, "k");
  assert.deepEqual(cursors.decode(scope, cursors.encode(scope, key)), key);
});

test("a cursor shows nothing of its position, not even that two are equal", () => {
  const texts = [cursors.encode(scope, position), cursors.encode(scope, position)];
  assert.notEqual(texts[0], texts[1]);
  for (const text of texts) {
    const bytes = Buffer.from(text, "base64url");
    for (let at = 0; at + 3 <= position.length; at++) {
      assert.equal(bytes.includes(position.subarray(at, at + 3)), false);
    }
  }
});

test("a different secret, scope or version, a flipped bit and arbitrary input are rejected", () => {
  const text = cursors.encode(scope, position);
  assert.equal(new Cursors("").decode(scope, text), null);
  for (const other of [["other", ...scope.slice(1)], scope.slice(0, 3), ["acmetasks", "ready"]]) {
    assert.equal(cursors.decode(other, text), null);
  }
  const bytes = Buffer.from(text, "base64url");
  for (let at = 0; at < bytes.length; at++) {
    const changed = Buffer.from(bytes);
    changed[at] = (changed[at] as number) ^ 1;
    assert.equal(cursors.decode(scope, changed.toString("base64url")), null, `byte ${at}`);
  }
  // a cursor of the first release: version, checksum, position
  const first = Buffer.concat([Buffer.of(1), Buffer.alloc(8, 7), position]);
  for (const bad of ["", "x", "x".repeat(60), `${text}=`, first.toString("base64url")]) {
    assert.equal(cursors.decode(scope, bad), null, bad);
  }
});
