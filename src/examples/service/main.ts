/** Runs the API and the worker. The server's address comes from QUORUMQ_URL. */
import { createClient } from "quorumq";
import { createApi } from "./routes.ts";
import { tasks } from "./tasks.ts";

const client = createClient({ logger: console });
await client.createWorker({ tasks }).start();
const api = createApi(client).listen(Number(process.env["PORT"] ?? 3000), "127.0.0.1");
api.on("listening", () => console.log("listening", api.address()));
for (const signal of ["SIGTERM", "SIGINT"])
  process.on(signal, () => api.close(() => client.close()));
