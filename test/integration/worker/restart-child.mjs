/** A worker whose handlers never finish. Arguments: the URL, a queue, and how it reacts to SIGTERM. */
import { createClient } from "../../../dist/client/index.js";

const [url, queue, reaction] = process.argv.slice(2);
const client = createClient(url);
const handler = () => new Promise(() => console.log("begun"));
await client.createWorker({ queues: [queue], handler }).start();

const listeners = {
  close() {
    void client.close();
    console.log("closing");
  },
  exit: () => process.exit(0),
  // Like the package signal-exit.
  last() {
    if (process.listenerCount("SIGTERM") > 1) return;
    process.off("SIGTERM", listeners.last);
    process.kill(process.pid, "SIGTERM");
  },
};
if (reaction in listeners) process.on("SIGTERM", listeners[reaction]);
