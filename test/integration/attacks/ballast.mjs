/** Preloaded into a node. SIGUSR2 fills four fifths of a heap of 200 MiB, and the next one frees it. */
let ballast = [];
process.on("SIGUSR2", () => {
  if (ballast.length > 0) {
    ballast = [];
    return;
  }
  globalThis.gc();
  while (process.memoryUsage().heapUsed < 162 * 2 ** 20) ballast.push(new Array(100_000).fill(0.5));
  globalThis.gc();
});
