/** The two standard services as generic clients use them, in the protocols' own wire formats. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import * as grpc from "@grpc/grpc-js";
import descriptor, { type IFileDescriptorProto } from "protobufjs/ext/descriptor.js";
import { WireReader } from "../../../../../src/common/api/protobuf/wire.ts";
import { startServer, type TestServer, until } from "./harness.ts";

let on: TestServer;
let client: grpc.Client;
before(async () => {
  on = await startServer();
  client = new grpc.Client(on.address, grpc.credentials.createInsecure());
});
after(async () => {
  client.close();
  await on.stop();
});

const same = (bytes: Buffer): Buffer => bytes;

/** A message with one text field. */
function message(field: number, text: string): Buffer {
  return Buffer.concat([Buffer.from([field * 8 + 2, text.length]), Buffer.from(text)]);
}

/** The length-delimited fields of a message by number; repeated fields keep their order. */
function fieldsOf(bytes: Buffer): ReadonlyMap<number, Buffer[]> {
  const fields = new Map<number, Buffer[]>();
  const reader = new WireReader(bytes);
  while (reader.at < reader.end) {
    const tag = reader.varint();
    if (tag % 8 !== 2) reader.skip(tag);
    else fields.set(tag >> 3, [...(fields.get(tag >> 3) ?? []), reader.bytes()]);
  }
  return fields;
}

function reflect(version: string, ...requests: readonly Buffer[]): Promise<Buffer[]> {
  const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
  const call = client.makeBidiStreamRequest(path, same, same);
  const responses: Buffer[] = [];
  for (const request of requests) call.write(request);
  call.end();
  return new Promise((resolve, reject) => {
    call.on("data", (answer: Buffer) => responses.push(answer));
    call.on("error", reject);
    call.on("end", () => resolve(responses));
  });
}

test("a service's symbol returns its file and the imported files, with full names", async () => {
  for (const version of ["v1", "v1alpha"]) {
    const [answer] = await reflect(version, message(4, "workerpb.WorkerStream"));
    const [found] = fieldsOf(answer as Buffer).get(4) ?? [];
    const files = (fieldsOf(found as Buffer).get(1) ?? []).map(
      (bytes) => descriptor.FileDescriptorProto.decode(bytes) as IFileDescriptorProto,
    );
    const names = files.map(({ name }) => name);
    assert.deepEqual(names, ["workerpb.proto", "google/protobuf/timestamp.proto"]);
    assert.deepEqual(files[0]?.dependency, [names[1]]);
    const fields = (files[0]?.messageType ?? []).flatMap(({ field }) => field ?? []);
    const types = fields.map(({ typeName }) => typeName);
    const unresolved = types.filter(
      (type) => type && !/^\.(workerpb|google\.protobuf)\.\w+$/u.test(type),
    );
    assert.deepEqual(unresolved, []);
  }
});

test("unknown, malformed and empty requests get errors, and the stream stays open", async () => {
  const requests = [message(4, "workerpb.Nope"), Buffer.from([0x22, 9]), Buffer.alloc(0)];
  const responses = await reflect("v1", ...requests, message(3, "producerpb.proto"));
  const arms = responses.map((answer) => (fieldsOf(answer).has(7) ? "error" : "files"));
  assert.deepEqual(arms, ["error", "error", "error", "files"]);
});

test("a watch reports each change, and a check of an unknown service is NOT_FOUND", async () => {
  const path = "/grpc.health.v1.Health";
  const watch = client.makeServerStreamRequest(`${path}/Watch`, same, same, Buffer.alloc(0));
  const seen: number[] = [];
  watch.on("data", (status: Buffer) => seen.push(status[1] as number));
  watch.on("error", () => undefined);
  await until(() => seen.length === 1, "the status at the start");
  on.router.isReady = false;
  on.advance(0);
  await until(() => seen.length === 2, "a change");
  watch.cancel();
  assert.deepEqual(seen, [1, 2]);
  const code = await new Promise((resolve) => {
    client.makeUnaryRequest(`${path}/Check`, same, same, message(1, "nope"), (error) =>
      resolve(error?.code),
    );
  });
  assert.equal(code, grpc.status.NOT_FOUND);
});

test("the details of a status are shortened", async () => {
  const request = Buffer.concat([Buffer.of(0x0a, 0x80, 0x08), Buffer.alloc(1024, "x")]);
  const details = await new Promise((resolve) => {
    client.makeUnaryRequest("/grpc.health.v1.Health/Check", same, same, request, (error) =>
      resolve(error?.details),
    );
  });
  assert.equal(details, "unknown service ".padEnd(800, "x"));
});
