/** The standard health service, grpc.health.v1.Health, for load balancers and Kubernetes. */
import {
  Metadata,
  type Server,
  type ServerUnaryCall,
  type ServerWritableStream,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import {
  finishFrame,
  frameWriter,
  putBytesField,
  putTextField,
  sizedTag,
  WireReader,
} from "../../../common/api/protobuf/wire.ts";
import { clusterIdHeader } from "../../../common/api/wire-errors.ts";
import { ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { rawMethod } from "./service-definitions.ts";

/** The encoded HealthCheckResponse for each status. */
const responses = {
  serving: Buffer.from([8, 1]),
  notServing: Buffer.from([8, 2]),
  unknownService: Buffer.from([8, 3]),
} as const;

const path = "/grpc.health.v1.Health";
const methods = {
  Check: rawMethod(`${path}/Check`, { requests: false, responses: false }),
  List: rawMethod(`${path}/List`, { requests: false, responses: false }),
  Watch: rawMethod(`${path}/Watch`, { requests: false, responses: true }),
};

type WatchCall = ServerWritableStream<Buffer, Buffer>;

/** Every service has the status of the whole server, whose name is "". */
export class HealthService {
  private readonly names: ReadonlySet<string>;
  private readonly watchers = new Set<WatchCall>();
  private response: Buffer = responses.notServing;

  constructor(services: readonly string[]) {
    this.names = new Set(["", ...services]);
  }

  /** @param clusterId - lets clients check a discovered address before they send it a token */
  addTo(server: Server, clusterId: () => string): void {
    server.addService(methods, {
      Check: (call: ServerUnaryCall<Buffer, Buffer>, respond: sendUnaryData<Buffer>) => {
        const headers = new Metadata();
        headers.set(clusterIdHeader, clusterId());
        call.sendMetadata(headers);
        this.check(call.request, respond);
      },
      List: (_call: ServerUnaryCall<Buffer, Buffer>, respond: sendUnaryData<Buffer>) =>
        respond(null, this.list()),
      Watch: (call: WatchCall) => this.watch(call),
    });
  }

  setServing(isServing: boolean): void {
    this.response = isServing ? responses.serving : responses.notServing;
    for (const call of this.watchers) call.write(this.response);
  }

  private check(request: Buffer, respond: sendUnaryData<Buffer>): void {
    const name = serviceName(request);
    if (this.names.has(name)) respond(null, this.response);
    else respond({ code: status.NOT_FOUND, details: `unknown service ${name}` });
  }

  /** Sends the status now and whenever it changes. */
  private watch(call: WatchCall): void {
    if (!this.names.has(serviceName(call.request))) {
      // The protocol requires keeping the call open, in case the service appears later.
      call.write(responses.unknownService);
      return;
    }
    this.watchers.add(call);
    call.on("cancelled", () => this.watchers.delete(call));
    call.on("close", () => this.watchers.delete(call));
    call.write(this.response);
  }

  /** HealthListResponse: a map from names to statuses. */
  private list(): Buffer {
    const writer = new ByteWriter();
    for (const name of this.names) {
      const entry = frameWriter(64);
      putTextField(entry, 1, name);
      putBytesField(entry, 2, this.response);
      writer.bytes(finishFrame(entry, 1));
    }
    return writer.finish();
  }
}

/** Returns the `service` field of a HealthCheckRequest. A malformed request matches no service. */
function serviceName(request: Buffer): string {
  const reader = new WireReader(request);
  let name = "";
  try {
    while (reader.at < reader.end) {
      const tag = reader.varint();
      if (tag === sizedTag(1)) name = reader.text();
      else reader.skip(tag);
    }
  } catch (error) {
    if (error instanceof DecodeError) return "\0";
    throw error;
  }
  return name;
}
