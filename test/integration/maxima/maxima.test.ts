/** The documented maxima on one node with four shards. long/maxima.test.ts has the heavy rows. */
import { after, before } from "node:test";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { type Target, targetOf } from "./clients.ts";
import { testMaxima } from "./table.ts";

const directory = makeDirectory();
let server: Server;
let target: Target;

before(async () => {
  server = await startServer(`${directory.path}/default`, { QUORUMQ_STORAGE_NUM_SHARDS: "4" });
  target = targetOf(server.url, server.ports.grpc);
});
after(async () => {
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

testMaxima(() => target, { withHeavy: false });
