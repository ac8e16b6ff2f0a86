/** GET /admin/backup: the shards of this node as an archive, while they are in use. */
import type { OutgoingHttpHeaders } from "node:http";
import type { Readable } from "node:stream";
import { toQueueError } from "../../../api/wire-errors.ts";
import type { Recycler } from "../../../base/chunk-pool.ts";
import { type Call, isGone, sendError } from "../context.ts";
import { get, type RouteSet } from "../routing.ts";
import { refuseQuery } from "../validation.ts";
import { audit } from "./admin.ts";

export function addBackupRoute(routes: RouteSet): void {
  // All tenants are in it.
  get(routes, { path: "/admin/backup", role: "operator", handle: (call) => backup(routes, call) });
}

function backup({ context }: RouteSet, call: Call): void {
  const { request, reply, dialect } = call;
  refuseQuery(request.query, dialect);
  // As long as the client takes to read it.
  request.waitMs = Number.MAX_SAFE_INTEGER;
  context.deps.openBackup().then(
    (archive) => {
      audit(context, call, { name: "backup", queue: undefined }, {});
      if (isGone(reply)) archive.destroy();
      else send(call, archive);
    },
    (thrown) => {
      const error = toQueueError(thrown);
      audit(context, call, { name: "backup", queue: undefined }, { code: error.code });
      if (!isGone(reply)) sendError(context, call, error);
    },
  );
}

/** Writes chunk after chunk, and gives each one back when it has left. */
function send({ request, reply }: Call, archive: Readable & Recycler): void {
  const { raw } = reply.header("content-type", "application/x-tar").hijack();
  raw.writeHead(200, reply.getHeaders() as OutgoingHttpHeaders);
  raw.once("close", () => archive.destroy());
  if (request.method === "HEAD") {
    raw.end();
    return;
  }
  // The client sees a connection that breaks before the end of the answer.
  archive.on("error", () => raw.destroy());
  archive.once("end", () => raw.end());
  archive.on("data", (chunk: Buffer) => {
    archive.pause();
    raw.write(chunk, (error) => {
      if (error) return;
      archive.recycle(chunk);
      archive.resume();
    });
  });
}
