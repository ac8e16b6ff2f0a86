/** Loads a node's time-zone rules: the built-in ones, or those in an operator's file. */
import builtIn from "moment-timezone/data/packed/latest.json" with { type: "json" };
import { ConfigError } from "../../../config/config.ts";
import type { ConfigFiles } from "../../../config/sources.ts";
import { type PackedZones, ZoneRules } from "./zone-rules.ts";

/**
 * @param path - "" for the built-in rules
 * @throws ConfigError if the file cannot be read or contains no rules
 */
export function readZoneRules(files: ConfigFiles, path: string): ZoneRules {
  if (path === "") return new ZoneRules(builtIn);
  let text: string;
  try {
    text = files.read(path);
  } catch (error) {
    throw new ConfigError([`schedules.zonesFile: ${(error as Error).message}`]);
  }
  try {
    const rules = new ZoneRules(JSON.parse(text) as PackedZones);
    rules.zone("Europe/Berlin");
    return rules;
  } catch {
    const format = "data/packed/latest.json of the npm package moment-timezone";
    throw new ConfigError([`schedules.zonesFile: ${path} is not ${format}`]);
  }
}
