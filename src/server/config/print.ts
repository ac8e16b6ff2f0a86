/** Formats the effective configuration and its origins as text or JSON, with secrets masked. */
import type { ParsedConfig } from "./config.ts";
import { type ConfigKey, configKeyNames, definitionOf, envName } from "./keys.ts";

const mask = "********";

/** Formats every key with its value and origin, as aligned lines or as a JSON object. */
export function formatConfig(parsed: ParsedConfig, format: "text" | "json"): string {
  const rows = configKeyNames.map((key) => ({
    key,
    value: displayValue(key, valueAt(parsed, key)),
    origin: parsed.origins[key],
  }));
  if (format === "json") {
    const entries = rows.map(({ key, value, origin }) => [key, { value, origin }] as const);
    return `${JSON.stringify(Object.fromEntries(entries), null, 2)}\n`;
  }
  const keyWidth = Math.max(...rows.map((row) => row.key.length));
  const texts = rows.map((row) => (row.value === "" ? '""' : String(row.value)));
  const valueWidth = Math.min(40, Math.max(...texts.map((value) => value.length)));
  const lines = rows.map((row, i) => {
    const value = (texts[i] ?? "").padEnd(valueWidth);
    return `${row.key.padEnd(keyWidth)}  ${value}  ${row.origin}`;
  });
  return `${lines.join("\n")}\n`;
}

/**
 * Returns the help of `serve`: every key with its description, default and environment variables.
 */
export function describeKeys(): string {
  const blocks = configKeyNames.map((key) => {
    const row = definitionOf(key);
    const names = [envName(key), ...row.aliases].join(", ");
    const defaultValue = row.type.format(row.defaultValue) || "none";
    const flag = row.isSecret ? `${key} (no flag: it is a secret)` : `--${key}`;
    return `  ${flag}\n      ${row.doc}\n      ${row.type.rule}; default ${defaultValue}; ${names}\n`;
  });
  return blocks.join("");
}

/** Returns numbers and booleans unchanged, and all other values in their input syntax. */
function displayValue(key: ConfigKey, value: unknown): string | number | boolean {
  const row = definitionOf(key);
  const shown = row.type.format(value);
  if (row.isSecret) return shown === "" ? "" : mask;
  return typeof value === "number" || typeof value === "boolean" ? value : shown;
}

function valueAt(parsed: ParsedConfig, key: ConfigKey): unknown {
  let at: unknown = parsed.config;
  for (const part of key.split(".")) at = (at as Readonly<Record<string, unknown>>)[part];
  return at;
}
