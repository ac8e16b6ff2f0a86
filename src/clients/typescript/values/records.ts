/** Decodes the payloads and results in the records that the server returns. */
import { decodeStored, type ValueCodec, type ValueKind } from "./codec.ts";
import { decodeData } from "./encoding.ts";

type Fields = Record<string, unknown>;

/** The members that hold data of the application, and so no records. */
const dataNames: ReadonlySet<string> = new Set(["attributes", "errorData", "data"]);

/**
 * Changes a response in place. It finds the values by their sources, which http/json-source.ts has added.
 * Without a codec, an encrypted value stays as it is stored.
 * @param outerQueue - that of the enclosing record
 */
export function decodeRecords<Response>(
  response: Response,
  codec: ValueCodec | undefined,
  outerQueue?: string,
): Response {
  if (typeof response !== "object" || response === null) return response;
  const record = response as Fields;
  // Notifications and the entries of an event log are plain JSON.
  if (typeof record["channel"] === "string" || typeof record["operation"] === "string")
    return response;
  const own = record["queue"] ?? (record["task"] as Fields | undefined)?.["queue"];
  const queue = typeof own === "string" ? own : outerQueue;
  for (const name in record) {
    const isValue =
      (name === "payload" || name === "result") && typeof record[`${name}Text`] === "string";
    if (isValue) decodeMember(record, name, codec, queue);
    else if (!dataNames.has(name) && !(name === "result" && "maxAttempts" in record))
      decodeRecords(record[name], codec, name === "result" ? queue : undefined);
  }
  return response;
}

/** A value that cannot be decoded throws when it is read, so that it does not fail a whole list. */
function decodeMember(
  record: Fields,
  name: "payload" | "result",
  codec: ValueCodec | undefined,
  queue: string | undefined,
): void {
  const stored = { data: record[name], json: record[`${name}Text`] as string };
  try {
    const { data, json } = codec
      ? decodeStored(codec, stored, { kind: kindOf(record, name), queue })
      : stored;
    record[name] = decodeData(data, json);
    record[`${name}Text`] = json;
  } catch (error) {
    const get = () => {
      throw error;
    };
    Object.defineProperty(record, name, { get, enumerable: false });
  }
}

function kindOf(record: Fields, name: "payload" | "result"): ValueKind {
  if (name === "payload") return "receivedAt" in record ? "signal" : "payload";
  return "sequence" in record ? valueKindOf(record["kind"]) : "result";
}

/** Returns a chunk of a task's output with its text decoded. @throws QuorumQError internal */
export function decodeOutput<Chunk extends { readonly text?: unknown }>(
  codec: ValueCodec | undefined,
  chunk: Chunk,
  queue?: string,
): Chunk {
  return {
    ...chunk,
    text: decodeStored(codec, { data: chunk.text }, { kind: "output", queue }).data,
  };
}

/** Returns the kind of the value that a step of some kind holds. */
export function valueKindOf(stepKind: unknown): ValueKind {
  if (stepKind === "signal") return "signal";
  return stepKind === "child" ? "result" : "step";
}
