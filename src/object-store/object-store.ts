/**
 * Objects in an S3-compatible store: backups are written there in parts, as they come, and read again.
 * An object is there once it is whole, or not at all.
 */
import { createHash } from "node:crypto";
import { Readable } from "node:stream";
import type { ReadableStream } from "node:stream/web";
import { AwsClient } from "aws4fetch";
import type { Timers } from "../base/effects.ts";
import type { ObjectPlace, StoreSettings } from "./settings.ts";
import { errorText, textsOf } from "./xml.ts";

/** Bytes of the first parts; the store takes none below 5 MiB but the last. */
const partBytes = 8 * 1024 * 1024;
/**
 * The part size grows by `partBytes` each time this many parts are written. The 10,000 parts that a
 * store accepts then hold 440 GB.
 */
const partsOfOneSize = 1000;
/** Times that a part is sent, and the wait before the second one, ms; it doubles. */
const tries = 5;
const againMs = 500;
/** One part, or the answer to it, may take this long, ms. */
const requestMs = 300_000;
const objectsPerPage = 1000;

/** The store refused, or cannot be reached; the text says which object. */
export class ObjectStoreError extends Error {
  override readonly name = "ObjectStoreError";
}

interface Call {
  readonly method: "GET" | "PUT" | "POST" | "DELETE";
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: Buffer;
}

export class ObjectStore {
  private readonly settings: StoreSettings;
  private readonly client: AwsClient;
  private readonly timers: Pick<Timers, "after">;

  constructor(settings: StoreSettings, timers: Pick<Timers, "after">) {
    this.settings = settings;
    this.timers = timers;
    this.client = new AwsClient({ ...settings, service: "s3", retries: 0 });
  }

  /** Writes an object; what was there under its key is replaced at the end. @throws ObjectStoreError */
  async put(place: ObjectPlace, source: AsyncIterable<Buffer>): Promise<void> {
    const parts = partsOf(source);
    const first = await parts.next();
    const second = await parts.next();
    if (second.done) {
      await this.text(place, { method: "PUT", body: first.value ?? Buffer.alloc(0) });
      return;
    }
    const begun = await this.text(place, { method: "POST", query: { uploads: "" } });
    const uploadId = textsOf(begun, "UploadId")[0];
    if (uploadId === undefined) throw new ObjectStoreError(`${nameOf(place)}: no upload id`);
    try {
      const tags = [
        await this.putPart(place, uploadId, 1, first.value as Buffer),
        await this.putPart(place, uploadId, 2, second.value),
      ];
      for await (const part of parts) {
        tags.push(await this.putPart(place, uploadId, tags.length + 1, part));
      }
      await this.complete(place, uploadId, tags);
    } catch (error) {
      // Parts cost money until then.
      await this.text(place, { method: "DELETE", query: { uploadId } }).catch(() => undefined);
      throw error;
    }
  }

  /** @returns the part's tag, which the end of the upload names */
  private async putPart(
    place: ObjectPlace,
    uploadId: string,
    partNumber: number,
    body: Buffer,
  ): Promise<string> {
    const query = { partNumber: String(partNumber), uploadId };
    const answer = await this.call(place, { method: "PUT", query, body });
    await answer.arrayBuffer();
    return answer.headers.get("etag") ?? "";
  }

  private async complete(
    place: ObjectPlace,
    uploadId: string,
    tags: readonly string[],
  ): Promise<void> {
    const parts = tags.map((tag, i) => {
      const text = tag.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
      return `<Part><PartNumber>${i + 1}</PartNumber><ETag>${text}</ETag></Part>`;
    });
    const xml = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
    const body = Buffer.from(xml);
    const answer = await this.text(place, { method: "POST", query: { uploadId }, body });
    // The store may find out after it has begun to answer with 200.
    if (answer.includes("<Error>")) {
      throw new ObjectStoreError(`${nameOf(place)}: ${errorText(answer)}`);
    }
  }

  /** @throws ObjectStoreError: there is none, or it may not be read */
  async get(place: ObjectPlace): Promise<Readable> {
    const { body } = await this.call(place, { method: "GET" });
    if (body === null) return Readable.from([]);
    return Readable.fromWeb(body as ReadableStream);
  }

  /** Keys that begin with that of the place. */
  async list({ bucket, key: prefix }: ObjectPlace): Promise<readonly string[]> {
    const keys: string[] = [];
    for (let token: string | undefined = ""; token !== undefined; ) {
      const query = {
        "list-type": "2",
        prefix,
        "max-keys": String(objectsPerPage),
        ...(token !== "" && { "continuation-token": token }),
      };
      const page = await this.text({ bucket, key: "" }, { method: "GET", query });
      keys.push(...textsOf(page, "Key"));
      token = textsOf(page, "NextContinuationToken")[0];
    }
    return keys;
  }

  async remove(place: ObjectPlace): Promise<void> {
    await this.text(place, { method: "DELETE" });
  }

  private async text(place: ObjectPlace, call: Call): Promise<string> {
    return (await this.call(place, call)).text();
  }

  /** Tried again where that may help: every call here may be repeated. @throws ObjectStoreError */
  private async call(place: ObjectPlace, { method, query = {}, body }: Call): Promise<Response> {
    const url = this.urlOf(place);
    // Not by searchParams: a space would be a plus sign, and the signature another one.
    const pairs = Object.entries(query).map(
      ([name, value]) => `${name}=${encodeURIComponent(value)}`,
    );
    url.search = pairs.join("&");
    // The store compares the bytes that come with this.
    const hash = createHash("sha256")
      .update(body ?? "")
      .digest("hex");
    const headers = { "x-amz-content-sha256": hash };
    for (let attempt = 1; ; attempt++) {
      const request = { method, headers, ...(body && { body: new Uint8Array(body) }) };
      const answer = await this.client
        .sign(url, request)
        .then((signed) => fetch(signed, { signal: AbortSignal.timeout(requestMs) }))
        .catch((error: unknown) => reasonOf(error));
      if (typeof answer !== "string" && answer.ok) return answer;
      const isPassing = typeof answer === "string" || answer.status >= 500 || answer.status === 429;
      const reason = typeof answer === "string" ? answer : await refusalOf(answer);
      if (!isPassing || attempt === tries) {
        throw new ObjectStoreError(`${nameOf(place)}: ${reason}`);
      }
      const waitMs = againMs * 2 ** (attempt - 1);
      await new Promise<void>((resolve) => this.timers.after(waitMs, resolve));
    }
  }

  /** With an endpoint of its own the bucket is part of the path; a name with dots fits no certificate. */
  private urlOf({ bucket, key }: ObjectPlace): URL {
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

/** Puts chunks together. Two parts are in memory at a time. */
async function* partsOf(source: AsyncIterable<Buffer>): AsyncGenerator<Buffer, undefined> {
  let chunks: Buffer[] = [];
  let bytes = 0;
  let made = 0;
  for await (const chunk of source) {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes < partBytes * (1 + Math.floor(made / partsOfOneSize))) continue;
    yield Buffer.concat(chunks, bytes);
    made++;
    chunks = [];
    bytes = 0;
  }
  if (bytes > 0) yield Buffer.concat(chunks, bytes);
  return undefined;
}

function nameOf({ bucket, key }: ObjectPlace): string {
  return `s3://${bucket}/${key}`;
}

async function refusalOf(answer: Response): Promise<string> {
  return errorText(await answer.text().catch(() => "")) || `answered ${answer.status}`;
}

/** fetch itself only says that it failed. */
function reasonOf(error: unknown): string {
  const { message, cause } = error as Error;
  return cause instanceof Error && cause.message !== "" ? cause.message : message;
}
