/**
 * Server reflection must match the .proto files. After a change of them `UPDATE=1` rewrites
 * src/server/edge/grpc/descriptors.ts.
 */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import protobuf from "protobufjs";
import descriptor, { type IFileDescriptorSet } from "protobufjs/ext/descriptor.js";

const folder = fileURLToPath(new URL("../../../../../proto/", import.meta.url));
const target = new URL("../../../../../src/server/edge/grpc/descriptors.ts", import.meta.url);
const timestamp = "google/protobuf/timestamp.proto";

test("the descriptors for reflection are those of the .proto files", () => {
  const text = descriptorsSource();
  if (process.env["UPDATE"] === "1") writeFileSync(target, text);
  const isSame = readFileSync(target, "utf8") === text;
  assert.ok(isSame, "run UPDATE=1 node test/run.mjs unit grpc/descriptors");
});

function descriptorsSource(): string {
  const root = new protobuf.Root();
  root.resolvePath = (_origin, name) => (name.startsWith("google/") ? name : folder + name);
  root.loadSync(["producerpb.proto", "workerpb.proto"], { keepCase: true }).resolveAll();
  // ext/descriptor adds this method, which the types lack
  const { toDescriptor } = root as unknown as {
    toDescriptor(syntax: string): protobuf.Message & IFileDescriptorSet;
  };
  const { file: files } = toDescriptor.call(root, "proto3");
  const entries = (files ?? []).map((file) => {
    const name = file.package === "google.protobuf" ? timestamp : `${file.package}.proto`;
    const messages = file.messageType ?? [];
    const fields = messages.flatMap((message) => message.field ?? []);
    for (const field of fields) {
      // protobufjs omits the package in names of nearby types
      const type = field.typeName;
      if (type) field.typeName = type.includes(".") ? `.${type}` : `.${file.package}.${type}`;
    }
    const usesTime = fields.some((field) => field.typeName === ".google.protobuf.Timestamp");
    const imports = usesTime ? [timestamp] : [];
    const services = (file.service ?? []).map((service) => `${file.package}.${service.name}`);
    const methods = (file.service ?? []).flatMap((service) =>
      (service.method ?? []).map((method) => `${file.package}.${service.name}.${method.name}`),
    );
    const symbols = messages.map((message) => `${file.package}.${message.name}`);
    const bytes = descriptor.FileDescriptorProto.encode({
      ...file,
      name,
      dependency: imports,
    }).finish();
    return {
      name,
      imports,
      services,
      symbols: [...services, ...methods, ...symbols],
      base64: Buffer.from(bytes).toString("base64"),
    };
  });
  return `/**
 * The descriptors of the .proto files, for server reflection. Generated, do not edit:
 * \`UPDATE=1 node test/run.mjs unit grpc/descriptors\`.
 */
export interface FileDescriptor {
  readonly name: string;
  readonly imports: readonly string[];
  readonly services: readonly string[];
  /** Full names of services, methods and messages. */
  readonly symbols: readonly string[];
  /** A FileDescriptorProto. */
  readonly base64: string;
}

// biome-ignore format: a line for each file
export const fileDescriptors: readonly FileDescriptor[] = [
${entries.map((entry) => `  ${JSON.stringify(entry)},\n`).join("")}];
`;
}
