/**
 * Runs several unit test files in one process, one after the other. Loading `src` and its libraries
 * takes longer than most files' tests, so a process per file would double the run time.
 *
 * In such a process the loader resolves `node:test` to this module. It records a file's top-level
 * tests and hooks during the import and replays them inside a suite named after the file, so that
 * the hooks apply to that file only.
 */
import * as runner from "node:test";
import { pathToFileURL } from "node:url";
import * as fc from "fast-check";

/** Time that the process may stay alive after its last test. */
const exitTimeoutMs = 60_000;

/** The top-level calls of the file that is being imported; null while tests run. */
let recorded = null;

function deferred(declare) {
  return (...args) => (recorded ? void recorded.push(() => declare(...args)) : declare(...args));
}

export const test = deferred(runner.test);
export const it = deferred(runner.it);
export const describe = deferred(runner.describe);
export const before = deferred(runner.before);
export const after = deferred(runner.after);
export const beforeEach = deferred(runner.beforeEach);
export const afterEach = deferred(runner.afterEach);
export const { mock } = runner;

/** Runs the files in order. Each file is imported after the previous one has finished. */
export async function runGroup(files) {
  // Property tests draw the same cases in every run, except in the nightly one.
  if (process.env["TEST_NIGHTLY"] !== "1") fc.configureGlobal({ seed: 7 });
  for (const file of files) {
    const calls = await importTests(file);
    await new Promise((resolve) => {
      runner.describe(file, () => {
        for (const call of calls) call();
      });
      // Top-level tests run in order, so this one starts when the suite and its hooks are done.
      runner.test(`end of ${file}`, () => resolve());
    });
  }
  setTimeout(() => {
    console.error(
      `the tests have finished but left handles open: ${process.getActiveResourcesInfo()}`,
    );
    process.exit(1);
  }, exitTimeoutMs).unref();
}

async function importTests(file) {
  recorded = [];
  try {
    await import(pathToFileURL(file).href);
    if (recorded.length === 0) throw new Error(`${file} declares no tests`);
    return recorded;
  } catch (error) {
    return [() => runner.test("loads", () => Promise.reject(error))];
  } finally {
    recorded = null;
  }
}
