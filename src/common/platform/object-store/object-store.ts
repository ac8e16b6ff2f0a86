/**
 * A client for S3-compatible object stores. Backups are streamed to the store as multipart uploads,
 * so an object becomes visible only when it is complete.
 */
import { createHash } from "node:crypto";
import type { IncomingMessage } from "node:http";
import { Readable } from "node:stream";
import { text as readText } from "node:stream/consumers";
import { AwsClient } from "aws4fetch";
import type { Timers } from "../../base/effects.ts";
import { OutboundConnections } from "../outbound.ts";
import type { ObjectLocation, ObjectStoreSettings } from "./settings.ts";

/** Initial part size. Every part except the last must have at least 5 MiB. */
const partBytes = 8 * 1024 * 1024;
/**
 * The part size grows by `partBytes` each time this many parts are written. The 10,000 parts that a
 * store accepts then hold 440 GB.
 */
const partsOfOneSize = 1000;
/** Attempts per request, and the initial backoff, which doubles. */
const attemptsMax = 5;
const backoffMs = 500;
/** Timeout of one request. A download may take longer, but not pause for longer. */
const requestMs = 300_000;
const objectsPerPage = 1000;

/** The store rejected a request or is unreachable. The message names the object. */
export class ObjectStoreError extends Error {
  override readonly name = "ObjectStoreError";
}

interface S3Request {
  readonly method: "GET" | "PUT" | "POST" | "DELETE";
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: Buffer;
  readonly isDownload?: boolean;
}

export class ObjectStore {
  private readonly settings: ObjectStoreSettings;
  private readonly signer: AwsClient;
  private readonly connections: OutboundConnections;
  private readonly timers: Pick<Timers, "after">;

  constructor(settings: ObjectStoreSettings, timers: Pick<Timers, "after">) {
    this.settings = settings;
    this.timers = timers;
    this.signer = new AwsClient({ ...settings, service: "s3" });
    this.connections = new OutboundConnections(timers);
  }

  /** Uploads an object, atomically replacing any with the same key. @throws ObjectStoreError */
  async put(location: ObjectLocation, source: AsyncIterable<Buffer>): Promise<void> {
    const parts = partsOf(source);
    const first = await parts.next();
    const second = await parts.next();
    if (second.done) {
      await this.text(location, { method: "PUT", body: first.value ?? Buffer.alloc(0) });
      return;
    }
    const created = await this.text(location, { method: "POST", query: { uploads: "" } });
    const uploadId = elementsOf(created, "UploadId")[0];
    if (uploadId === undefined) throw new ObjectStoreError(`${nameOf(location)}: no upload id`);
    try {
      const tags = [
        await this.putPart(location, uploadId, 1, first.value as Buffer),
        await this.putPart(location, uploadId, 2, second.value),
      ];
      for await (const part of parts) {
        tags.push(await this.putPart(location, uploadId, tags.length + 1, part));
      }
      await this.complete(location, uploadId, tags);
    } catch (error) {
      // Abort the upload, because stored parts are billed.
      await this.text(location, { method: "DELETE", query: { uploadId } }).catch(() => undefined);
      throw error;
    }
  }

  /** @returns the part's ETag, which is needed to complete the upload */
  private async putPart(
    location: ObjectLocation,
    uploadId: string,
    partNumber: number,
    body: Buffer,
  ): Promise<string> {
    const query = { partNumber: String(partNumber), uploadId };
    const response = await this.call(location, { method: "PUT", query, body });
    await readText(response);
    return response.headers.etag ?? "";
  }

  private async complete(
    location: ObjectLocation,
    uploadId: string,
    tags: readonly string[],
  ): Promise<void> {
    const parts = tags.map((tag, i) => {
      const text = tag.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
      return `<Part><PartNumber>${i + 1}</PartNumber><ETag>${text}</ETag></Part>`;
    });
    const xml = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
    const body = Buffer.from(xml);
    const response = await this.text(location, { method: "POST", query: { uploadId }, body });
    // The store can report an error in the body after sending status 200.
    if (response.includes("<Error>")) {
      throw new ObjectStoreError(`${nameOf(location)}: ${errorText(response)}`);
    }
  }

  /** @throws ObjectStoreError if the object does not exist or access is denied */
  async get(location: ObjectLocation): Promise<Readable> {
    const response = await this.call(location, { method: "GET", isDownload: true });
    const body = Readable.from(this.chunksOf(location, response), { objectMode: false });
    return body.once("close", () => response.destroy());
  }

  /** Yields a download. The time that the consumer takes does not count toward the timeout. */
  private async *chunksOf(location: ObjectLocation, response: Readable): AsyncGenerator<Buffer> {
    const text = `${nameOf(location)}: no data for ${requestMs / 1000} s`;
    const watch = () =>
      this.timers.after(requestMs, () => response.destroy(new ObjectStoreError(text)));
    let timer = watch();
    try {
      for await (const chunk of response) {
        timer.cancel();
        yield chunk;
        timer = watch();
      }
    } finally {
      timer.cancel();
    }
  }

  /** Lists the keys that have the location's key as a prefix. */
  async list({ bucket, key: prefix }: ObjectLocation): Promise<readonly string[]> {
    const keys: string[] = [];
    for (let token: string | undefined = ""; token !== undefined;) {
      const query = {
        "list-type": "2",
        prefix,
        "max-keys": String(objectsPerPage),
        ...(token !== "" && { "continuation-token": token }),
      };
      const page = await this.text({ bucket, key: "" }, { method: "GET", query });
      keys.push(...elementsOf(page, "Key"));
      token = elementsOf(page, "NextContinuationToken")[0];
    }
    return keys;
  }

  async remove(location: ObjectLocation): Promise<void> {
    await this.text(location, { method: "DELETE" });
  }

  private async text(location: ObjectLocation, call: S3Request): Promise<string> {
    return readText(await this.call(location, call));
  }

  /**
   * Sends a request, retrying transient failures. All requests here are idempotent. @throws
   * ObjectStoreError
   */
  private async call(
    location: ObjectLocation,
    { method, query = {}, body, isDownload = false }: S3Request,
  ): Promise<IncomingMessage> {
    const url = this.urlOf(location);
    // searchParams would encode a space as a plus sign, which changes the signature.
    const pairs = Object.entries(query).map(
      ([name, value]) => `${name}=${encodeURIComponent(value)}`,
    );
    url.search = pairs.join("&");
    // The store verifies the body against this hash.
    const hash = createHash("sha256")
      .update(body ?? "")
      .digest("hex");
    const headers = { "x-amz-content-sha256": hash };
    for (let attempt = 1; ; attempt++) {
      const signed = await this.signer.sign(url, { method, headers });
      const request = { method, url, headers: Object.fromEntries(signed.headers) };
      const response = await this.connections
        .send({ ...request, ...(body && { body }), timeoutMs: requestMs, isDownload })
        // A failure to connect to several addresses has a code, but no message.
        .catch(({ message, code }: NodeJS.ErrnoException) => message || String(code));
      const status = typeof response === "string" ? 0 : (response.statusCode ?? 0);
      if (typeof response !== "string" && status >= 200 && status < 300) return response;
      const isTransient = status === 0 || status >= 500 || status === 429;
      const reason = typeof response === "string" ? response : await errorOf(response);
      if (!isTransient || attempt === attemptsMax) {
        throw new ObjectStoreError(`${nameOf(location)}: ${reason}`);
      }
      const waitMs = backoffMs * 2 ** (attempt - 1);
      await new Promise<void>((resolve) => this.timers.after(waitMs, resolve));
    }
  }

  /**
   * Uses a path-style URL for a custom endpoint, and for a bucket name with dots, which matches no
   * certificate.
   */
  private urlOf({ bucket, key }: ObjectLocation): URL {
    const { endpoint, region } = this.settings;
    const path = key.split("/").map(encodeURIComponent).join("/");
    if (endpoint !== null) return new URL(`${endpoint.replace(/\/+$/u, "")}/${bucket}/${path}`);
    const host = `s3.${region}.amazonaws.com`;
    const isInPath = bucket.includes(".");
    return new URL(
      isInPath ? `https://${host}/${bucket}/${path}` : `https://${bucket}.${host}/${path}`,
    );
  }
}

/** Joins chunks into parts. Two parts are in memory at a time. */
async function* partsOf(source: AsyncIterable<Buffer>): AsyncGenerator<Buffer, undefined> {
  let chunks: Buffer[] = [];
  let bytes = 0;
  let count = 0;
  for await (const chunk of source) {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes < partBytes * (1 + Math.floor(count / partsOfOneSize))) continue;
    yield Buffer.concat(chunks, bytes);
    count++;
    chunks = [];
    bytes = 0;
  }
  if (bytes > 0) yield Buffer.concat(chunks, bytes);
  return undefined;
}

function nameOf({ bucket, key }: ObjectLocation): string {
  return `s3://${bucket}/${key}`;
}

async function errorOf(response: IncomingMessage): Promise<string> {
  const body = await readText(response).catch(() => "");
  return errorText(body) || `HTTP status ${response.statusCode}`;
}

/**
 * Returns the content of all XML elements with this name, which must have no attributes or
 * children.
 */
function elementsOf(xml: string, name: string): string[] {
  const pattern = new RegExp(`<${name}>([^<]*)</${name}>`, "gu");
  return [...xml.matchAll(pattern)].map(([, text = ""]) => unescaped(text));
}

/** Returns the code and message of an error response, or "". */
function errorText(xml: string): string {
  return [...elementsOf(xml, "Code"), ...elementsOf(xml, "Message")].slice(0, 2).join(": ");
}

const entities: Readonly<Record<string, string>> = {
  amp: "&",
  lt: "<",
  gt: ">",
  quot: '"',
  apos: "'",
};

function unescaped(text: string): string {
  return text.replaceAll(/&(#x?[0-9a-f]+|[a-z]+);/giu, (all, name: string) => {
    if (!name.startsWith("#")) return entities[name] ?? all;
    const isHex = name[1] === "x" || name[1] === "X";
    return String.fromCodePoint(Number.parseInt(name.slice(isHex ? 2 : 1), isHex ? 16 : 10));
  });
}
