/** The options of unique tasks whose names or values differ in proto/producerpb.proto. */

const protoNames: ReadonlyMap<string, string> = new Map([
  ["onDuplicate", "on_repeat"],
  ["maxDelaySeconds", "latest_seconds"],
  ["unfinished", "unended"],
  ["keep", "first"],
  ["reject", "refuse"],
  ["kept", "first"],
]);

/** Returns the spelling of an option, a value or an outcome on the wire. */
export function toUniqueProto(name: string): string {
  return protoNames.get(name) ?? name;
}

/** Returns the one of `values` that has this spelling on the wire, or else the text itself. */
export function fromUniqueProto(values: readonly string[], text: string): string {
  return values.find((value) => protoNames.get(value) === text) ?? text;
}
