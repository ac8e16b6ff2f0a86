import assert from "node:assert/strict";
import { test } from "node:test";
import { ConnectionTable } from "../../../../src/server/router/connection-table.ts";

class Clients {
  nowMs = 0;
  readonly table = new ConnectionTable(8, { monotonicMs: () => this.nowMs });
  readonly closed: string[] = [];
  private port = 0;

  /** @param caller - "tenant/subject", or "" for no token */
  open(name: string, caller: string, isBusy = false) {
    const endpoints = { remoteAddress: "10.0.0.1", remotePort: ++this.port, localPort: 80 };
    const socket = { ...endpoints, destroy: () => this.closed.push(name), once: () => undefined };
    this.table.add(socket as never);
    // Like a TLS socket, which is another object.
    const connection = this.table.of(endpoints as never);
    const [tenant = "", subject = ""] = caller.split("/");
    if (tenant !== "") connection.identify({ tenant, subject });
    if (isBusy) connection.addCalls(1);
    return connection;
  }
}

test("a flood without tokens replaces only its own connections", () => {
  const clients = new Clients();
  for (let i = 0; i < 5; i++) clients.open("worker", "a/w");
  for (let i = 0; i < 50; i++) clients.open("flood", "", i % 2 === 0);
  assert.deepEqual(new Set(clients.closed), new Set(["flood"]));
  assert.deepEqual([clients.table.size, clients.table.evictions], [8, 47]);
});

test("a tenant that hoards busy connections loses them before another loses an idle one", () => {
  const clients = new Clients();
  clients.open("bystander", "b/p");
  for (let i = 0; i < 50; i++) clients.open("hoard", `a/s${i}`, true);
  assert.deepEqual(new Set(clients.closed), new Set(["hoard"]));
});

test("a new connection has time to authenticate, and goes first afterwards", () => {
  const clients = new Clients();
  for (let i = 0; i < 8; i++) clients.open("hoard", "a/w", true);
  clients.open("probe", "");
  clients.open("hoard", "a/w", true);
  clients.nowMs = 2000;
  clients.open("hoard", "a/w", true);
  assert.deepEqual(clients.closed, ["hoard", "hoard", "probe"]);
});

test("within a tenant, the client with the most loses its idle and least recently used ones", () => {
  const clients = new Clients();
  clients.open("operator", "a/operator");
  const active = clients.open("active", "a/w", true);
  for (let i = 0; i < 5; i++) clients.open(`stream ${i}`, "a/w", true);
  clients.open("idle", "a/w");
  active.touch();
  for (let i = 0; i < 3; i++) clients.open("new", "a/w", true);
  assert.deepEqual(clients.closed, ["idle", "stream 0", "stream 1"]);
});

test("a connection that alternates between subjects counts for the latest one", () => {
  const clients = new Clients();
  for (let i = 0; i < 3; i++) clients.open("worker", "a/w");
  for (let i = 0; i < 3; i++) clients.open("producer", "a/p");
  clients.open("bystander", "b/p");
  const shared = clients.open("shared", "b/p");
  for (const subject of ["w", "p", "w", "p"]) shared.identify({ tenant: "a", subject });
  clients.open("new", "b/p");
  assert.deepEqual(clients.closed, ["producer"]);
});
