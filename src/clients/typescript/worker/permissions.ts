/**
 * Checks a worker's queues against its token before it starts. The server rejects a whole claim if
 * it names one forbidden queue, so such a worker would process nothing.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { defaultUrl } from "../client-options.ts";
import type { ClusterConnection } from "../connection.ts";
import { QuorumQError } from "../errors.ts";
import { jsonField } from "../http/json-source.ts";

/**
 * @param identity - the response of `GET /identity`
 * @throws QuorumQError permission_denied
 */
export function checkAllowedQueues(identity: unknown, queues: readonly string[] = []): void {
  const allowed = jsonField(identity, "queues");
  const denied = Array.isArray(allowed) ? queues.filter((queue) => !allowed.includes(queue)) : [];
  if (denied.length === 0) return;
  const names = `${denied.length === 1 ? "queue" : "queues"} ${denied.join(", ")}`;
  throw new QuorumQError("permission_denied", `the token does not allow ${names}`);
}

/**
 * Does the check for a gRPC worker, which does not depend on HTTP, and so starts even if the request
 * fails.
 * @throws QuorumQError permission_denied
 */
export async function checkGrpcQueues(
  { http, settings }: ClusterConnection,
  queues: readonly string[] | undefined,
): Promise<void> {
  const isAnonymous = !settings.token && settings.tls === undefined;
  // With only gRPC addresses given, another server may listen at the default URL.
  const lacksUrl = settings.grpc !== undefined && settings.urls.includes(defaultUrl);
  if (queues === undefined || isAnonymous || lacksUrl) return;
  const result = await http.getFrom(null, "/v1/identity", { timeoutMs: constants.clientHelloMs });
  if (result.kind === "responded" && result.status === 200) checkAllowedQueues(result.body, queues);
}
