/**
 * Server reflection (grpc.reflection.v1 and v1alpha, which are wire-compatible), from which grpcurl
 * and other generic clients learn the services and their messages.
 */
import type { Server, ServerDuplexStream } from "@grpc/grpc-js";
import {
  finishFrame,
  frameWriter,
  putBytesField,
  putNumberField,
  putTextField,
  sizedTag,
  WireReader,
} from "../../../common/api/protobuf/wire.ts";
import { ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { type FileDescriptor, fileDescriptors } from "./descriptors.ts";
import { rawMethod } from "./service-definitions.ts";

/** gRPC status codes. */
const invalidArgument = 3;
const notFound = 5;

/** Field numbers of the oneof in ServerReflectionRequest. */
const requestFields = {
  file: 3,
  symbol: 4,
  extension: 5,
  extensionNumbers: 6,
  services: 7,
} as const;
/** Field numbers of the oneof in ServerReflectionResponse. */
const responseFields = { files: 4, services: 6, error: 7 } as const;

export function addReflection(server: Server): void {
  for (const version of ["v1", "v1alpha"]) {
    const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
    const service = { ServerReflectionInfo: rawMethod(path, { requests: true, responses: true }) };
    server.addService(service, {
      ServerReflectionInfo: (call: ServerDuplexStream<Buffer, Buffer>) => {
        // Stop reading requests while the client is not reading responses.
        call.on("data", (request: Buffer) => {
          if (!call.write(responseTo(request))) call.pause();
        });
        call.on("drain", () => call.resume());
        call.on("end", () => call.end());
      },
    });
  }
}

/** Returns the encoded ServerReflectionResponse. */
function responseTo(request: Buffer): Buffer {
  const writer = new ByteWriter(8192);
  putBytesField(writer, 2, request);
  try {
    putResponse(writer, new WireReader(request));
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    putError(writer, invalidArgument, error.message);
  }
  return writer.finish();
}

function putResponse(writer: ByteWriter, request: WireReader): void {
  while (request.at < request.end) {
    const tag = request.varint();
    switch (tag) {
      case sizedTag(requestFields.file): {
        const name = request.text();
        putFiles(writer, name, (file) => file.name === name);
        return;
      }
      case sizedTag(requestFields.symbol): {
        const symbol = request.text();
        putFiles(writer, symbol, (file) => file.symbols.includes(symbol));
        return;
      }
      case sizedTag(requestFields.services):
        putServices(writer);
        return;
      case sizedTag(requestFields.extension):
      case sizedTag(requestFields.extensionNumbers):
        putError(writer, notFound, "there are no extensions");
        return;
      default:
        request.skip(tag);
    }
  }
  putError(writer, invalidArgument, "the request is empty");
}

/** Writes the matching file and its imports. */
function putFiles(
  writer: ByteWriter,
  what: string,
  isWanted: (file: FileDescriptor) => boolean,
): void {
  const found = fileDescriptors.find(isWanted);
  if (found === undefined) {
    putError(writer, notFound, `${what} is not known`);
    return;
  }
  const inner = frameWriter(8192);
  const imported = fileDescriptors.filter(({ name }) => found.imports.includes(name));
  for (const { base64 } of [found, ...imported]) {
    putBytesField(inner, 1, Buffer.from(base64, "base64"));
  }
  writer.bytes(finishFrame(inner, responseFields.files));
}

function putServices(writer: ByteWriter): void {
  const inner = frameWriter(128);
  for (const name of fileDescriptors.flatMap((file) => file.services)) {
    const service = frameWriter(64);
    putTextField(service, 1, name);
    inner.bytes(finishFrame(service, 1));
  }
  writer.bytes(finishFrame(inner, responseFields.services));
}

function putError(writer: ByteWriter, code: number, message: string): void {
  const inner = frameWriter(128);
  putNumberField(inner, 1, code);
  putTextField(inner, 2, message);
  writer.bytes(finishFrame(inner, responseFields.error));
}
