/** Options at the edges of the server's rules, each with whether a relay accepts it. */
import {
  encodeOptions,
  itemOptionNames,
  type TaskOptions,
} from "../../../src/clients/typescript/producer/create-input.ts";
import { createClientEffects } from "../../../src/clients/typescript/system.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { taskFieldList } from "../../../src/common/base/task/fields.ts";
import { duplicateRules, uniqueScopes } from "../../../src/common/base/task/unique.ts";

const { delaySecondsMax, idempotencyKeyBytes, maxAttemptsMax, priorityMax } = constants;
const ascii = Array.from({ length: 129 }, (_, code) => `a${String.fromCharCode(code)}`);
const around = (...edges: number[]) =>
  edges.flatMap((edge) => [-1, -0.0005, 0, 0.0005, 1].map((step) => edge + step));

function textsOf(prefix: string, charsMax: number): string[] {
  const long = [charsMax, charsMax + 1].map((length) => prefix.padEnd(length, "a"));
  return ["", ...ascii.map((text) => prefix + text), ...long];
}

function valuesOf(field: (typeof taskFieldList)[number]): unknown[] {
  switch (field.form) {
    case "number":
      return [true, ...around(field.minimum, field.maximum)];
    case "text": {
      const prefix = field.name === "webhook" ? "https://" : "";
      return [7, "http://a", ...(field.choices ?? []), ...textsOf(prefix, field.charsMax)];
    }
    case "texts": {
      const lists = [0, field.itemsMax, field.itemsMax + 1].map((n) => Array(n).fill("a"));
      return [[7], ...lists, ...textsOf("", field.charsMax).map((text) => [text])];
    }
    case "object":
      return [8, 7].map((rest) => ({ a: "a".repeat(field.bytesMax - rest) }));
  }
}

export function outboxCases() {
  const each = (name: string, values: readonly unknown[], rest: object = {}) =>
    values.map((value) => ({ ...rest, [name]: value }));
  const keys = ["", 7, "é".repeat(idempotencyKeyBytes / 2), "a".repeat(idempotencyKeyBytes + 1)];
  const timeIn = (seconds: number) => new Date(Date.now() + seconds * 1000).toISOString();
  const postponed = { uniqueKey: "k", uniqueFor: "waiting", onDuplicate: "postpone" };
  const choices = {
    uniqueKey: ["k"],
    uniqueFor: [...uniqueScopes, "other"],
    onDuplicate: [...duplicateRules, "other"],
    uniqueSeconds: [1],
    maxDelaySeconds: [1],
    idempotencyKey: ["k"],
    runAt: [timeIn(0)],
  };
  const combinations = Object.entries(choices).reduce<object[]>(
    (all, [name, values]) => all.flatMap((rest) => [rest, ...each(name, values, rest)]),
    [{}],
  );
  const all = [
    ...taskFieldList.flatMap((field) => each(field.name, valuesOf(field))),
    ...each("priority", around(0, priorityMax)),
    ...each("maxAttempts", around(1, maxAttemptsMax)),
    ...each("delaySeconds", around(0, delaySecondsMax)),
    ...each("runAt", [timeIn(delaySecondsMax - 3600), timeIn(delaySecondsMax + 3600)]),
    ...each("runAt", [new Date(-1).toISOString(), new Date(0).toISOString()]),
    ...each("idempotencyKey", keys),
    ...each("uniqueKey", keys),
    ...each("uniqueSeconds", around(0.001, delaySecondsMax), { uniqueKey: "k" }),
    ...each("maxDelaySeconds", around(0.001, delaySecondsMax), postponed),
    ...combinations,
  ];
  const { clock } = createClientEffects();
  const isValid = (options: TaskOptions) => {
    try {
      encodeOptions("q", options, itemOptionNames, clock, () => new Uint8Array(0));
      return options.batchId === undefined && options.onDuplicate !== "reject";
    } catch {
      return false;
    }
  };
  const cases = all.map((options) => ({ options, isValid: isValid(options) }));
  return { payloadBytesMax: constants.payloadBytesMax, cases };
}
