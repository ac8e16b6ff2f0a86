/** The dashboard's files and its sign-in through token issuers. */

import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock, Timers } from "../../common/base/effects.ts";
import { createOutbound, type OutboundClient } from "../../common/platform/outbound.ts";
import { packageFolder } from "../../common/platform/package.ts";
import type { Authenticator } from "../auth/authenticator.ts";
import { SignIn, type SignInDeps } from "../auth/sign-in.ts";
import type { Config } from "../config/config.ts";
import type { HttpDeps } from "../edge/http/context.ts";
import type { ContentEncoding, DashboardFiles } from "../edge/http/dashboard-files.ts";
import { createJsonReader } from "./json-reader.ts";

/** Returns the HTTP edge's dependencies for the dashboard, or none if it is disabled. */
export function createDashboard(
  { http }: Config,
  authenticator: Authenticator,
  { clock, timers }: { readonly clock: Clock; readonly timers: Timers },
): Pick<HttpDeps, "dashboard" | "signIn"> {
  if (!http.dashboard) return {};
  const outbound = createOutbound(timers);
  const readJson = createJsonReader(outbound);
  const signIn = new SignIn({ authenticator, clock, readJson, fetch: issuerFetch(outbound) });
  return { dashboard: createDashboardFiles(), signIn };
}

/**
 * Returns a fetch function that rejects with a readable message on a timeout or an oversized body.
 */
function issuerFetch(outbound: OutboundClient): SignInDeps["fetch"] {
  return async (url, { method, headers, body }) => {
    const response = await outbound({
      method,
      url: new URL(url),
      headers,
      body: Buffer.from(body),
      timeoutMs: constants.keysFetchMs,
      responseBytes: constants.keysBytes,
    });
    if (!response.isComplete)
      throw new Error(`${url} returned more than ${constants.keysBytes} bytes`);
    const given = Object.entries(response.headers).flatMap(([name, value]): [string, string][] => {
      return value === undefined ? [] : [[name, String(value)]];
    });
    const content = response.body.length === 0 ? null : new Uint8Array(response.body);
    return new Response(content, { status: response.status, headers: given });
  };
}

const extensions: Readonly<Record<ContentEncoding, string>> = {
  br: ".br",
  gzip: ".gz",
  identity: "",
};

/** Reads each of the build's compressed files on first use and caches it. They total about 1 MB. */
function createDashboardFiles(): DashboardFiles {
  const path = join(packageFolder(), "dist/dashboard");
  const cache = new Map<string, Promise<Buffer>>();
  let names: Promise<ReadonlySet<string>> | null = null;
  return {
    read: async (name, coding) => {
      names ??= readdir(path).then(
        (all) => new Set(all),
        () => new Set(),
      );
      const file = name + extensions[coding];
      // The build writes the page last, so without it the dashboard has not been built.
      const built = await names;
      if (!built.has("index.html.br") || !built.has(file)) return null;
      const known = cache.get(file);
      if (known !== undefined) return known;
      const read = readFile(join(path, file));
      cache.set(file, read);
      read.catch(() => cache.delete(file));
      return read;
    },
  };
}
