/** Replaces ../http/direct-fetch.ts in the web build. */

import type * as Direct from "../http/direct-fetch.ts";

/** A browser hides the target of a redirect, so there `fetch` must follow it. */
const redirect = "document" in globalThis || "importScripts" in globalThis ? "follow" : "manual";

export const fetchNode: typeof Direct.fetchNode = (url, init) => {
  const { method = "GET", body = null, signal } = init;
  // In browsers, this header would need the server's permission.
  const { "user-agent": _, ...portable } = init.headers ?? {};
  const headers = redirect === "follow" ? portable : { ...init.headers };
  return fetch(url.href, { method, headers, body, signal, redirect });
};

export const fetchText: typeof Direct.fetchText = async (url, init) => {
  const response = await fetchNode(url, init);
  const { status, headers } = response;
  return { status, headers: Object.fromEntries(headers), text: await response.text() };
};
