/**
 * Task links give someone without a token read access to one task for a few minutes, for example on
 * a page that shows the progress of an order. A link is an encrypted string that every node can
 * read; nothing is stored.
 *
 *   expiry u48 (ms since the epoch) · events only u8 · task ID 16 bytes · tenant · queue
 */
import type { FastifyRequest } from "fastify";
import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { noRate } from "../../../common/base/client-rate-limiter.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { parseTaskId } from "../../../common/base/task/id.ts";
import type { Identity } from "../../auth/authenticator.ts";
import type { HttpContext } from "./context.ts";

const scope = ["link"];

export interface LinkClaims {
  readonly tenant: string;
  /** An idempotency key determines the ID, so a later task of another queue can have the same one. */
  readonly queue: string;
  /** 16 bytes. */
  readonly id: Uint8Array;
  readonly untilMs: number;
  /** True if the link grants access only to the task's events, not to its payload and result. */
  readonly isForEvents: boolean;
}

export function encodeLink({ cursors }: HttpContext, link: LinkClaims): string {
  const out = new ByteWriter(96);
  out.u48(link.untilMs);
  out.u8(link.isForEvents ? 1 : 0);
  out.bytes(link.id);
  out.latin1(link.tenant);
  out.latin1(link.queue);
  return cursors.encode(scope, out.finish());
}

/**
 * Removes the link from a request's query and authenticates the request with it.
 * @returns false if the request has no link
 * @throws QueueError unauthenticated if it is invalid or expired, permission_denied if it is for
 *   something else
 */
export function authenticateLink(
  { cursors, deps }: HttpContext,
  request: FastifyRequest,
  access: "task" | "events",
): boolean {
  const query = request.query as Record<string, unknown>;
  const { link: text } = query;
  if (text === undefined) return false;
  delete query["link"];
  const bytes = typeof text === "string" ? cursors.decode(scope, text) : null;
  if (bytes === null) throw new QueueError("unauthenticated", "the link is not valid");
  const input = new ByteReader(bytes);
  const untilMs = input.u48();
  if (untilMs <= deps.clock.wallMs())
    throw new QueueError("unauthenticated", "the link has expired");
  const isForEvents = input.u8() === 1;
  const id = input.bytes(16);
  const requested = Buffer.alloc(16);
  const { id: path } = request.params as { readonly id: string };
  const isSame = parseTaskId(path.toLowerCase(), requested) && requested.equals(id);
  if (!isSame || (isForEvents && access === "task")) {
    throw new QueueError("permission_denied", "the link does not grant access to this resource");
  }
  const tenant = input.latin1();
  // The bearer needs no role, because the link has been checked against the task.
  request.identity = identityWithoutRoles(tenant, "link", input.latin1());
  request.linkUntilMs = untilMs;
  deps.connectionTable.of(request.raw.socket).identify(request.identity);
  return true;
}

/** Returns an identity without roles, which may name only these queues. */
export function identityWithoutRoles(
  tenant: string,
  subject: string,
  ...allowed: string[]
): Identity {
  const queues = new Set(allowed);
  return {
    tenant,
    subject,
    queues,
    permissions: subject,
    rate: noRate,
    hasRole: () => false,
    can: () => false,
    mayUse: (queue) => queues.has(queue),
  };
}
