/**
 * Both services with the codecs of their infrequent events, and the messages as proto-loader reads
 * them.
 */
import { fileURLToPath } from "node:url";
import { loadSync } from "@grpc/proto-loader";
import * as cold from "../../../../../src/common/api/protobuf/control-messages.ts";
import { producerService, workerService } from "../../../../../src/common/api/protobuf/services.ts";

/** Loaded from the .proto files, without our own codecs. */
const definition = loadSync(["producerpb.proto", "workerpb.proto"], {
  keepCase: true,
  longs: Number,
  defaults: true,
  arrays: true,
  oneofs: true,
  includeDirs: [fileURLToPath(new URL("../../../../../proto/", import.meta.url))],
});

export const wire = { producer: producerService, worker: workerService, ...cold, definition };
