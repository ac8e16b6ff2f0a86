/**
 * Generates requests and messages from the OpenAPI document and the .proto files, with values that
 * no client should send. The output is deterministic for a seed.
 */

import { loadSync, type MessageTypeDefinition } from "@grpc/proto-loader";
import { createOpenApi } from "../../../src/server/edge/http/openapi.ts";
import { allRoutes } from "../../../src/server/edge/http/routes/index.ts";
import { features } from "../../../src/server/node/features.ts";
import { sized, varint } from "../attacks/hostile-frames.ts";
import { changesMembership } from "./corpus.ts";
import type { Prng } from "./mutate.ts";

interface Schema {
  readonly $ref?: string;
  readonly type?: string;
  readonly enum?: readonly unknown[];
  readonly anyOf?: readonly Schema[];
  readonly oneOf?: readonly Schema[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly items?: Schema;
  readonly example?: unknown;
}

interface Operation {
  readonly parameters?: readonly {
    readonly name: string;
    readonly in: string;
    readonly schema: Schema;
  }[];
  readonly requestBody?: {
    readonly content: Readonly<Record<string, { readonly schema: Schema }>>;
  };
}

interface Document {
  readonly servers: readonly Server[];
  readonly paths: Readonly<Record<string, Path>>;
}

type Path = Readonly<Record<string, Operation>> & { readonly servers?: readonly Server[] };

interface Server {
  readonly url: string;
}

/** One in this many lists is long. Generating one takes as long as a hundred requests. */
const longOneIn = 400;
const methods = ["get", "post", "delete", "put"];
const texts = [
  "",
  "mail",
  "a:b.c-d",
  "\u0000",
  "é\ud83d\ude00",
  "../x",
  "%00",
  "__proto__",
  "null",
];
const numbers = [0, 1, -1, 0.5, 1000, 1001, 2 ** 31, 2 ** 53, -(2 ** 63), 1e308];
const task = "01890a5d-ac96-774b-bcce-b30209900000";

/** Every operation of the document, as `post /v1/tasks`. */
export class RequestGenerator {
  readonly operations: readonly (readonly [method: string, path: string, Operation])[];
  private readonly document: Document;

  constructor() {
    this.document = JSON.parse(createOpenApi(allRoutes(features), "0.0.0")) as Document;
    const { paths, servers } = this.document;
    const open = Object.entries(paths).filter(([path]) => !changesMembership(path));
    this.operations = open.flatMap(([path, of]) => {
      const url = (of.servers ?? servers)[0]?.url.replace(/\/$/u, "") + path;
      return methods.flatMap((method) => (of[method] ? [[method, url, of[method]] as const] : []));
    });
  }

  /** The bytes of one request. */
  make(random: Prng): Buffer {
    const [method, path, { parameters = [], requestBody }] = random.pick(this.operations);
    let url = path.replace(/\{[^}]*\}/gu, () => {
      return random.below(2) === 0 ? task : encodeURIComponent(textOf(random));
    });
    const query = parameters.filter((one) => one.in === "query" && random.below(3) === 0);
    const pairs = query.map(({ name, schema }) => {
      // A wait would only take the fuzzer's time.
      const value = /wait/iu.test(name) ? 0 : this.value(random, schema, 0);
      return `${name}=${encodeURIComponent(String(value))}`;
    });
    if (pairs.length > 0) url += `?${pairs.join("&")}`;
    const head = `${method.toUpperCase()} ${url} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n`;
    const [content] = Object.values(requestBody?.content ?? {});
    if (!content) return Buffer.from(`${head}\r\n`);
    const made = JSON.stringify(this.value(random, content.schema, 0)) ?? "null";
    const body = made.replace(/"waitSeconds":[^,}]*/gu, '"waitSeconds":0');
    const length = Buffer.byteLength(body);
    const type = "Content-Type: application/json";
    return Buffer.from(`${head}${type}\r\nContent-Length: ${length}\r\n\r\n${body}`);
  }

  private value(random: Prng, schema: Schema, depth: number): unknown {
    if (random.below(12) === 0) return random.pick<unknown>([null, [], {}, "", 0, true, [[[]]]]);
    if (schema.$ref !== undefined) return this.value(random, this.resolve(schema.$ref), depth);
    const choices = schema.anyOf ?? schema.oneOf;
    if (choices) return this.value(random, random.pick(choices), depth);
    if (schema.enum && random.below(4) > 0) return random.pick(schema.enum);
    if (schema.properties || schema.type === "object") {
      const fields = Object.entries(schema.properties ?? { a: {}, b: {} });
      const taken = fields.filter(() => random.below(4) > 0);
      return Object.fromEntries(
        taken.map(([name, of]) => [name, this.value(random, of, depth + 1)]),
      );
    }
    if (schema.type === "array") {
      const max = depth < 3 && random.below(longOneIn) === 0 ? 1100 : 4;
      const count = random.below(max);
      return Array.from({ length: count }, () => this.value(random, schema.items ?? {}, depth + 1));
    }
    if (schema.type === "boolean") return random.below(2) === 0;
    if (schema.type === "integer" || schema.type === "number") return random.pick(numbers);
    return schema.type === "string" || depth > 4 ? textOf(random) : random.pick<unknown>(numbers);
  }

  private resolve(reference: string): Schema {
    let found: unknown = this.document;
    for (const name of reference.slice(2).split("/")) {
      found = (found as Readonly<Record<string, unknown>>)[name];
    }
    return found as Schema;
  }
}

function textOf(random: Prng): string {
  return random.below(30) === 0 ? "x".repeat(random.below(5000)) : random.pick(texts);
}

/** One field of a message (descriptor.proto), as far as it is needed here. */
interface Field {
  readonly name: string;
  readonly number: number;
  readonly type: string;
  readonly typeName: string;
  readonly label: string;
}

interface Message {
  readonly name: string;
  readonly field: readonly Field[];
}

/** Messages that clients may send on the two streams. */
export class MessageGenerator {
  private readonly types = new Map<string, Message>();

  constructor() {
    const folder = new URL("../../../proto/", import.meta.url).pathname;
    const files = ["producerpb.proto", "workerpb.proto"];
    for (const [name, one] of Object.entries(loadSync(files, { includeDirs: [folder] }))) {
      if ("type" in one) {
        this.types.set(name, (one as MessageTypeDefinition<object, object>).type as Message);
      }
    }
  }

  /**
   * Generates a message that does not ask to close its stream.
   * @param event - full name of the stream's message, such as `workerpb.WorkerClientEvent`
   */
  make(random: Prng, event: string): Buffer {
    return this.message(random, event, 0);
  }

  private message(random: Prng, name: string, depth: number): Buffer {
    const type = this.types.get(name);
    // Messages of other packages: any bytes do.
    if (!type) return Buffer.from(textOf(random));
    // An event usually sets one oneof field.
    const arms = depth === 0 ? 1 + (random.below(8) === 0 ? 1 : 0) : type.field.length;
    const parts: Buffer[] = [];
    const asked = type.field.filter(({ name }) => name !== "stop");
    for (let i = 0; i < arms && type.field.length > 0; i++) {
      const field = depth === 0 ? random.pick(asked) : (type.field[i] as Field);
      if (depth > 0 && random.below(3) === 0) continue;
      const isMany = field.label === "LABEL_REPEATED" || random.below(50) === 0;
      const max = isMany ? (random.below(longOneIn) === 0 ? 2000 : 4) : 1;
      for (let left = isMany ? random.below(max) : 1; left > 0; left--) {
        parts.push(this.field(random, field, name, depth));
      }
    }
    return Buffer.concat(parts);
  }

  private field(
    random: Prng,
    { number, type, typeName }: Field,
    parent: string,
    depth: number,
  ): Buffer {
    switch (type) {
      case "TYPE_MESSAGE": {
        const name = typeName.includes(".")
          ? typeName.replace(/^\./u, "")
          : siblingOf(parent, typeName);
        return sized(number, depth > 4 ? "" : this.message(random, name, depth + 1));
      }
      case "TYPE_STRING":
      case "TYPE_BYTES":
        return sized(number, random.below(3) === 0 ? task : textOf(random));
      case "TYPE_DOUBLE": {
        const bytes = Buffer.alloc(8);
        bytes.writeDoubleLE(random.pick([...numbers, Number.NaN, Number.POSITIVE_INFINITY]));
        return Buffer.concat([varint(number * 8 + 1), bytes]);
      }
      default:
        return Buffer.concat([
          varint(number * 8),
          varint(random.pick([0, 1, 5, 1000, 2 ** 32, 2 ** 52])),
        ]);
    }
  }
}

function siblingOf(parent: string, name: string): string {
  return `${parent.slice(0, parent.lastIndexOf("."))}.${name}`;
}
