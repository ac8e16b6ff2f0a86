/** Decodes the payloads and results in the records that the server returns. */
import { decodeData } from "./encoding.ts";

/** The members that hold data of the application, and so no records. */
const dataNames: ReadonlySet<string> = new Set(["attributes", "errorData", "data"]);

/** Changes a response in place. It finds the values by their sources, which http/json-source.ts has added. */
export function decodeRecords<Response>(response: Response): Response {
  if (typeof response !== "object" || response === null) return response;
  const record = response as Record<string, unknown>;
  // Notifications and the entries of an event log are plain JSON.
  if ("channel" in record || "operation" in record) return response;
  for (const name in record) {
    const member = record[name];
    if (typeof member !== "object" || member === null || dataNames.has(name)) continue;
    const isValue = (name === "payload" || name === "result") && `${name}Text` in record;
    if (isValue) record[name] = decodeData(member, record[`${name}Text`] as string);
    else if (name !== "result" || !("maxAttempts" in record)) decodeRecords(member);
  }
  return response;
}
