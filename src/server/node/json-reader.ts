/** Reads the documents of token issuers, over HTTP or from files. */
import { createReadStream } from "node:fs";
import { buffer } from "node:stream/consumers";
import { constants } from "../../common/base/constants/index.ts";
import type { OutboundClient } from "../../common/platform/outbound.ts";
import { IssuerDocumentError } from "../auth/issuer-keys.ts";
import type { IssuerAccess } from "../auth/issuers.ts";

/**
 * Returns a function that fetches a token issuer's JSON document. It rejects with a readable
 * message on a timeout, a status other than 200, invalid JSON, or an unreadable file.
 */
export function createJsonReader(
  outbound: OutboundClient,
): (url: string, access?: IssuerAccess) => Promise<unknown> {
  return async (url, { tokenFile, caFile } = { tokenFile: null, caFile: null }) => {
    const token = tokenFile === null ? null : await readText(tokenFile, "jwksTokenFile");
    const { status, body, isComplete } = await outbound({
      method: "GET",
      url: new URL(url),
      headers: {
        // Kubernetes serves its keys only as the second type.
        accept: "application/json, application/jwk-set+json",
        ...(token !== null && { authorization: `Bearer ${token}` }),
      },
      ...(caFile !== null && { ca: await readText(caFile, "jwksCaFile") }),
      timeoutMs: constants.keysFetchMs,
      responseBytes: constants.keysBytes,
    });
    if (status !== 200) {
      const hint = status === 401 || status === 403 ? "; see jwksTokenFile" : "";
      throw new IssuerDocumentError(url, `the issuer returned status ${status}${hint}`);
    }
    if (!isComplete) throw tooLarge(url, "the response");
    return parseJson(body.toString("utf8"), url, "the response");
  };
}

/** Reads a file with an issuer's keys. Rejects with a readable message. */
export async function readJsonFile(path: string): Promise<unknown> {
  return parseJson(await readText(path, "jwksFile"), path, "jwksFile");
}

/** @param field - the field of the issuers file that names the file */
async function readText(path: string, field: string): Promise<string> {
  const content = await buffer(createReadStream(path, { end: constants.keysBytes })).catch(
    ({ code }: NodeJS.ErrnoException) => {
      throw new IssuerDocumentError(path, `${field} cannot be read: ${code}`);
    },
  );
  if (content.length > constants.keysBytes) throw tooLarge(path, field);
  const text = content.toString("utf8").trim();
  if (text === "") throw new IssuerDocumentError(path, `${field} is empty`);
  return text;
}

function parseJson(text: string, location: string, what: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    throw new IssuerDocumentError(location, `${what} is not JSON`);
  }
}

function tooLarge(location: string, what: string): Error {
  return new IssuerDocumentError(location, `${what} has more than ${constants.keysBytes} bytes`);
}
