/**
 * Declares what a test needs from the machine:
 *
 *   test("proxies gRPC", requires(program("nginx", "-v")), async () => { ... });
 *
 * If a prerequisite is missing, the test is skipped with a reason and counted. With CI=true the
 * runner counts that skip as a failure, unless the prerequisite is `optional`. `.ci/install-tools`
 * must therefore install everything that a test requires.
 */
import { spawnSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";

/** Whether this is `npm run test:nightly`, which adds tests and raises their iteration counts. */
export const isNightly = process.env["TEST_NIGHTLY"] === "1";

export interface Prerequisite {
  /** A noun phrase for the skip reason. */
  readonly name: string;
  readonly isPresent: boolean;
  /** Whether CI may skip the test too. Only for what no installation can provide. */
  readonly isOptional?: boolean;
}

/** Returns the options of a test or suite that is skipped if a prerequisite is missing. */
export function requires(...prerequisites: readonly Prerequisite[]): { skip: string | false } {
  const missing = prerequisites.filter(({ isPresent }) => !isPresent);
  if (missing.length === 0) return { skip: false };
  const kind = missing.every(({ isOptional }) => isOptional) ? "optional" : "missing";
  return { skip: `${kind}: ${missing.map(({ name }) => name).join(", ")}` };
}

export function optional(name: string, isPresent: boolean): Prerequisite {
  return { name, isPresent, isOptional: true };
}

/** Returns a prerequisite that is present if the program is on PATH and accepts `probe`. */
export function program(name: string, probe = "--version"): Prerequisite {
  return { name, isPresent: spawnSync(name, [probe], { stdio: "ignore" }).status === 0 };
}

/** Returns a prerequisite for a shared library, given its path below /usr/lib[/<architecture>]. */
function library(file: string): Prerequisite & { readonly path: string } {
  const folders = existsSync("/usr/lib") ? readdirSync("/usr/lib") : [];
  const path = ["", ...folders.filter((name) => name.endsWith("-linux-gnu"))]
    .map((folder) => `/usr/lib/${folder}/${file}`)
    .find((candidate) => existsSync(candidate));
  return { name: file, isPresent: path !== undefined, path: path ?? "" };
}

/** A function, so that only the tests which need Redis start it to find out. */
export const redisServer = (): Prerequisite => program("redis-server");

export const libfaketime = library("faketime/libfaketimeMT.so.1");
export const libfiu = [library("fiu/fiu_run_preload.so"), library("fiu/fiu_posix_preload.so")];

/** Returns a prerequisite for tests that mount a file system, which needs CAP_SYS_ADMIN. */
export function mountPermission(isGranted: boolean): Prerequisite {
  return optional("permission to mount file systems", isGranted);
}

/**
 * Returns the upper limit for a measured duration. The nightly run, which expects an idle machine,
 * holds the code to `targetMs`. Other runs share their machine, so they only detect a stall.
 */
export function timeLimit(targetMs: number): number {
  return isNightly ? targetMs : Math.max(5 * targetMs, 2_000);
}

/** Returns the number of random cases to try: `full` in the nightly run, a fifth of it otherwise. */
export function iterations(full: number): number {
  return isNightly ? full : Math.ceil(full / 5);
}

/** Returns the named variants of a test: all in the nightly run, and otherwise the first. */
export function variants<T>(all: Readonly<Record<string, T>>): readonly [string, T][] {
  return Object.entries(all).slice(0, isNightly ? undefined : 1);
}
