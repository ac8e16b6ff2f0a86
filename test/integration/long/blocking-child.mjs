/** A worker whose handler blocks the event loop for the seconds in its payload. */
import { createClient } from "../../../dist/client/index.js";

const [url, transport, options] = process.argv.slice(2);
const worker = createClient(url, { transport }).createWorker({
  ...JSON.parse(options),
  async handler(task) {
    const { before = 0, seconds } = task.json();
    if (before > 0) await new Promise((resolve) => setTimeout(resolve, before * 1000));
    console.log(task.id);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000);
  },
});
await worker.start();
