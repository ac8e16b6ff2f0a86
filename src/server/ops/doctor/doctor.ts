/**
 * `quorumq doctor`: checks the configuration and the machine before a node starts, and suggests
 * fixes. Writes one temporary file in or next to the data directory and removes it.
 */
import { parseConfig } from "../../config/config.ts";
import { describeError, exitCodes } from "../../config/exit-code.ts";
import type { Config } from "../../config/keys.ts";
import { describeKeys } from "../../config/print.ts";
import { hasTls } from "../../config/rules.ts";
import { createSystemFiles } from "../../config/system-files.ts";
import { features } from "../../node/features.ts";
import { readTlsMaterial } from "../../node/node-tls.ts";
import {
  checkClock,
  checkConfig,
  checkMachineFacts,
  checkNode,
  type DoctorCheck,
} from "./checks.ts";
import { checkDisk, checkFormat } from "./disk.ts";
import { checkNetwork } from "./network.ts";

const usage = `quorumq doctor [--json] [--config <file>] [--<key> <value> ...]

Checks the configuration, disk, file limits, memory, clock, ports and peers, and suggests
fixes. Exit code 0: no check failed (there may be warnings), 1: a check failed, 78: the
configuration is invalid, or the data directory has another format. Takes the same file,
environment and flags as serve:

`;

const marks = { ok: "ok  ", warn: "warn", fail: "FAIL" } as const;

/** Prints one line per check, with advice for each problem. */
export async function runDoctor(argv: readonly string[]): Promise<void> {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage + describeKeys());
    return;
  }
  const isJson = argv.includes("--json");
  const rest = argv.filter((argument) => argument !== "--json");
  const checks: DoctorCheck[] = [checkNode(process.versions.node)];
  const config = readConfig(rest, checks);
  const refusal = config && checkFormat(config.storage.path);
  if (refusal) checks.push(refusal);
  else if (config !== null) {
    checks.push(...checkMachineFacts(config), ...(await checkClock()));
    const tls = hasTls(config) ? readTlsMaterial(config, createSystemFiles()) : undefined;
    checks.push(...(await checkDisk(config.storage.path)), ...(await checkNetwork(config, tls)));
  }
  if (isJson) {
    const ok = checks.every(({ level }) => level !== "fail");
    process.stdout.write(`${JSON.stringify({ ok, checks })}\n`);
  } else {
    for (const check of checks) process.stdout.write(lineOf(check));
  }
  if (config === null || refusal) process.exitCode = exitCodes.config;
  else if (checks.some(({ level }) => level === "fail")) process.exitCode = 1;
}

function lineOf({ level, name, detail, advice }: DoctorCheck): string {
  const hint = advice === undefined ? "" : `      ${advice}\n`;
  return `${marks[level]}  ${name}: ${detail}\n${hint}`;
}

function readConfig(argv: readonly string[], checks: DoctorCheck[]): Config | null {
  try {
    const files = createSystemFiles();
    const { config, notices } = parseConfig({ argv, env: process.env, files });
    // A node reads these files after it has parsed the configuration.
    if (hasTls(config)) readTlsMaterial(config, files);
    for (const feature of features) feature.createCalendar?.(config, files);
    checks.push(checkConfig([]));
    for (const detail of notices) checks.push({ name: "environment", level: "warn", detail });
    return config;
  } catch (error) {
    checks.push(checkConfig(describeError(error)));
    return null;
  }
}
