/**
 * The service definitions for grpc-js. proto-loader builds them from the .proto files' descriptors,
 * so the node serves exactly what those files describe. Messages use the hand-written codecs in
 * `api/protobuf`, which leave payloads in place in the frame; generated ones would allocate an
 * object per task.
 */
import { loadFileDescriptorSetFromBuffer, type ServiceDefinition } from "@grpc/proto-loader";
import { producerService, workerService } from "../../../common/api/protobuf/services.ts";
import { putBytesField } from "../../../common/api/protobuf/wire.ts";
import { assert } from "../../../common/base/assert.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { fileDescriptors } from "./descriptors.ts";
import { assertFieldsDeclared } from "./field-rights.ts";

export function defineServices() {
  const files = new ByteWriter(8192);
  for (const { base64 } of fileDescriptors) putBytesField(files, 1, Buffer.from(base64, "base64"));
  const definitions = loadFileDescriptorSetFromBuffer(files.finish());
  assertFieldsDeclared(definitions, "producerpb.ProducerClientEvent");
  assertFieldsDeclared(definitions, "workerpb.WorkerClientEvent");
  const definitionOf = (name: string) => definitions[name] as ServiceDefinition;
  return {
    producer: withCoders(definitionOf("producerpb.ProducerStream"), producerService),
    worker: withCoders(definitionOf("workerpb.WorkerStream"), workerService),
  };
}

function withCoders<Service extends { readonly Stream: { readonly path: string } }>(
  definition: ServiceDefinition,
  coders: Service,
): Service {
  const method = definition["Stream"];
  assert(method?.path === coders.Stream.path, "path of the method", method?.path ?? "");
  return { ...coders, Stream: { ...method, ...coders.Stream } };
}

const identity = (message: Buffer): Buffer => message;

/**
 * Defines a gRPC method whose handler encodes and decodes the messages itself.
 * @param streams - whether the requests and the responses are streamed
 */
export function rawMethod(
  path: string,
  streams: { readonly requests: boolean; readonly responses: boolean },
) {
  return {
    path,
    requestStream: streams.requests,
    responseStream: streams.responses,
    requestSerialize: identity,
    requestDeserialize: identity,
    responseSerialize: identity,
    responseDeserialize: identity,
  };
}
