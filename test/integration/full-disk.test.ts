/**
 * One node on a small disk that fills up. Needs its own file system, which only root can mount, and is
 * skipped otherwise.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { rm } from "node:fs/promises";
import { after, test } from "node:test";
import { createClient, defineTask } from "../../src/clients/typescript/index.ts";
import { mountPermission, requires } from "../prerequisites.ts";
import { fetchJson, request, targetEnv, tokens } from "./attacks/target.ts";
import { launchServer, makeDirectory, startServer } from "./process.ts";
import { until } from "./shard-processes.ts";
import { SmallDisk } from "./small-disk.ts";

const directory = makeDirectory();
const disk = new SmallDisk(`${directory.path}/disk`);

after(() => {
  disk.unmount();
  directory.remove();
});

interface Claimed {
  readonly id: string;
}

for (const transport of ["grpc", "http"] as const) {
  const name = `over ${transport}, a result waits for space, and its parent does not compensate`;
  test(name, requires(mountPermission(disk.isMounted)), async (t) => {
    const server = await startServer(`${disk.path}/${transport}`);
    const client = createClient(server.url, { transport });
    t.after(async () => {
      await client.close();
      server.signal("SIGKILL");
      await server.ended;
      await rm(`${disk.path}/${transport}`, { recursive: true });
      await disk.leave(336);
    });
    const isFull = () =>
      client.tasks.enqueue("more", 1).then(
        () => false,
        ({ code }) => code === "insufficient_storage",
      );
    const trail: string[] = [];
    const shipped = Promise.withResolvers<string>();
    const label = "x".repeat(1000);
    const ship = defineTask({
      name: "ship",
      options: { leaseSeconds: 3 },
      async handler(_: object, { task }) {
        await disk.leave(200);
        await until("creates are rejected", isFull);
        trail.push("ship");
        shipped.resolve(task.id);
        return label;
      },
    });
    const order = defineTask({
      name: "order",
      handler: (_: object, { step }) =>
        step.invoke(ship, {}).catch(() => step.run("refund", () => void trail.push("refund"))),
    });
    await client.createWorker({ tasks: [order, ship] }).start();
    const handle = await client.tasks.enqueue(order, {});
    const id = await shipped.promise;
    const beyondMs = Date.now() + 10_000;
    await until("the lease is renewed", async () => {
      const { state, leaseUntil } = await client.tasks.get(id);
      assert.equal(state, "leased");
      return Date.parse(leaseUntil ?? "") > beyondMs;
    });
    await disk.leave(336);
    assert.equal(await handle.result(), label);
    assert.deepEqual(trail, ["ship"]);
  });
}

test(
  "one tenant's results fill the disk, and other tenants keep working",
  requires(mountPermission(disk.isMounted)),
  async () => {
    const { AUTH_TOKENS_FILE = "" } = targetEnv(directory.path);
    const server = await launchServer(`${disk.path}/data`, { AUTH_TOKENS_FILE });
    const { attacker, bystander } = tokens;
    const create = (queue: string, count: number, token: string) => {
      const tasks = Array.from({ length: count }, () => ({ queue, payload: 1 }));
      return fetchJson(server.url, "/v1/tasks/bulk", { tasks }, 200, token);
    };
    const claim = async (queue: string, count: number, token: string) => {
      const body = { queues: [queue], count, leaseSeconds: 600 };
      const response = await fetchJson(server.url, "/v1/tasks/claim/bulk", body, 200, token);
      return (response as { readonly tasks: readonly Claimed[] }).tasks;
    };
    const settle = (task: Claimed | undefined, result: unknown, token: string) => {
      const body = { state: "completed", ...(result !== undefined && { result }) };
      return request(server.url, `/v1/tasks/${task?.id}/result`, body, token);
    };
    const timeUntil = async (isSo: () => Promise<boolean>, what: string) => {
      const from = performance.now();
      while (!(await isSo())) {
        assert.ok(performance.now() - from < 120_000, what);
        await new Promise((resolve) => setTimeout(resolve, 200));
      }
      return performance.now() - from;
    };
    const creates = async () =>
      (await request(server.url, "/v1/tasks", { queue: "more", payload: 1 }, bystander)).status;

    const isReady = () =>
      fetch(`${server.url}/readyz`).then(
        ({ ok }) => ok,
        () => false,
      );
    await timeUntil(isReady, "the node is ready");
    await create("fill", 1000, attacker);
    await create("calm", 20, bystander);
    const held = await claim("calm", 10, bystander);
    const filling = await claim("fill", 1000, attacker);

    // Incompressible bytes, so that the purge frees the space and not an earlier compaction.
    const large = randomBytes(750_000).toString("base64");
    let filled = 0;
    for (const task of filling) {
      const { status } = await settle(task, large, attacker);
      if (status === 507) break;
      assert.equal(status, 200);
      filled++;
    }
    assert.ok(filled > 20 && filled < 1000, `${filled} results were taken`);
    // The store frees space from time to time, so a filler file holds the disk at each level.
    const isFull = async () => {
      await disk.leaveAtMost(200);
      return (await creates()) === 507;
    };
    await timeUntil(isFull, "creates are rejected");
    assert.equal((await settle(held[0], { ok: true }, bystander)).status, 200, "a short result");
    assert.equal((await claim("calm", 1, bystander)).length, 1, "claims continue");

    let next = filled;
    const isLast = async () => {
      await disk.leaveAtMost(80);
      if ((await settle(filling[++next], { ok: true }, attacker)).status !== 507) return false;
      if ((await settle(held[1], undefined, bystander)).status === 200) return true;
      // The store's own writes have taken the disk below the level at which all writes fail.
      await disk.leave(90);
      return false;
    };
    await timeUntil(
      isLast,
      "short results are rejected, and settles without a result are accepted",
    );

    await disk.leave(246); // 10 MiB below the reserve, of the 20 and more that the results take
    const purge = { states: ["completed"], limit: 1000 };
    await fetchJson(server.url, "/v1/queues/fill/purge", purge, 200, attacker);
    const ms = await timeUntil(async () => (await creates()) === 202, "the node takes tasks again");
    console.log(`creates are taken ${(ms / 1000).toFixed(1)} s after a purge`);
    server.signal("SIGTERM");
    assert.equal((await server.ended).code, 0);
  },
);
