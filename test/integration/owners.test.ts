/**
 * Ownership groups on a real node: members join and leave, and each resource has one owner at a
 * time.
 */
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { createOwner, type Owner, type OwnerOptions } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;
let number = 0;
const open: Owner[] = [];
/** The current owner of each resource, and the number of ownership changes. */
const working = new Map<string, string>();
let acquired = 0;
/** Since when each resource has had no owner, and the longest such gap, ms. */
const idleSince = new Map<string, number>();
let longestIdleMs = 0;

before(async () => {
  server = await startServer(directory.path);
});
afterEach(async () => {
  await Promise.all(open.splice(0).map((owner) => owner.stop()));
  assert.equal(working.size, 0);
  number++;
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Starts a member whose work takes a while to stop. */
function member(name: string, options: Partial<OwnerOptions> = {}): Owner {
  const owner = createOwner({
    endpoints: server.url,
    group: `group-${number}`,
    name,
    ttlSeconds: 3,
    onAcquire: async (resource, signal) => {
      assert.equal(working.get(resource), undefined, `${resource} has an owner already`);
      working.set(resource, name);
      const idleMs = performance.now() - (idleSince.get(resource) ?? performance.now());
      longestIdleMs = Math.max(longestIdleMs, idleMs);
      acquired++;
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      await new Promise((resolve) => setTimeout(resolve, 10));
      assert.equal(working.get(resource), name);
      working.delete(resource);
      idleSince.set(resource, performance.now());
    },
    ...options,
  });
  open.push(owner);
  return owner;
}

async function until(what: string, holds: () => boolean, withinMs = 60_000): Promise<number> {
  const from = performance.now();
  while (!holds()) {
    assert.ok(performance.now() - from < withinMs, `${what}: not within ${withinMs} ms`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  return performance.now() - from;
}

const names = (count: number) => Array.from({ length: count }, (_, i) => `part-${i}`);
const owns = (owner: Owner, count: number) => owner.owned().length === count;

test("a third member gets its share with the minimum of moves, and work continues when it leaves", async () => {
  const a = member("a", { resources: names(30) });
  await a.start();
  await until("a owns all", () => owns(a, 30));
  const b = member("b");
  void b.start();
  await until("both own half", () => owns(a, 15) && owns(b, 15));
  const before = acquired;
  const c = member("c");
  void c.start();
  await until("all own a third", () => [a, b, c].every((owner) => owns(owner, 10)), 5_000);
  await until("all is worked on", () => working.size === 30);
  assert.equal(acquired - before, 10);
  assert.ok(longestIdleMs < timeLimit(2_000), `a resource had no owner for ${longestIdleMs} ms`);
  await b.stop();
  await until("the others own half", () => owns(a, 15) && owns(c, 15) && working.size === 30);
});

test("resources are paused, resumed, added and removed while members work", async () => {
  const http = httpClient(server.url);
  const group = `group-${number}`;
  const a = member("a", { resources: names(3) });
  const standby = member("s", { standby: true });
  void a.start();
  void standby.start();
  await until("a owns all", () => owns(a, 3));
  assert.equal(await http.groups.pauseResources(group, ["part-1"]), 1);
  await until("nobody owns it", () => !working.has("part-1"));
  const { resourceList, memberList } = await http.groups.get(group);
  assert.deepEqual(
    resourceList.map(({ resource, isPaused }) => [resource, isPaused]),
    [
      ["part-0", false],
      ["part-1", true],
      ["part-2", false],
    ],
  );
  assert.equal(memberList.length, 2);
  assert.equal(await http.groups.resumeResources(group, ["part-1"]), 1);
  assert.equal(await http.groups.addResources(group, ["part-3"]), 1);
  assert.equal(await http.groups.removeResources(group, ["part-0"]), 1);
  await until("a owns what there is", () => a.owned().join() === "part-1,part-2,part-3");
  await a.stop();
  await until("the standby takes over", () => owns(standby, 3) && working.size === 3);
});
