/** A sandboxed BullMQ processor. */
// biome-ignore lint/style/noDefaultExport: BullMQ calls the module's default export
export default async function processor(job) {
  await job.updateProgress(50);
  await job.log("in a child");
  return { pid: process.pid, doubled: job.data.n * 2 };
}
