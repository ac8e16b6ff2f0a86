/** Webhook signatures, in the formats of Standard Webhooks 1.0 and of codeQ. */
import { createHmac } from "node:crypto";
import type { TenantSecrets } from "./secrets.ts";

const base64Form = /^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}(?:==)?|[A-Za-z0-9+/]{3}=?)?$/u;

/**
 * Returns the headers that sign a call with every secret, so that a receiver needs only one of
 * them.
 */
export function signatureOf(
  { own, shared }: TenantSecrets,
  { id, seconds, body }: { readonly id: string; readonly seconds: number; readonly body: Buffer },
): Readonly<Record<string, string>> {
  const time = String(seconds);
  const headers = { "webhook-id": id, "webhook-timestamp": time };
  // codeQ's header holds one signature. Receivers of the tenant `default` know the configured
  // secret.
  const [first] = [...shared, ...own];
  if (first === undefined) return headers;
  const standard = [...own, ...shared].map((secret) => {
    const signature = createHmac("sha256", keyOf(secret)).update(`${id}.${time}.`).update(body);
    return `v1,${signature.digest("base64")}`;
  });
  const codeq = createHmac("sha256", first).update(`${time}.`).update(body);
  return {
    ...headers,
    "webhook-signature": standard.join(" "),
    "x-codeq-timestamp": time,
    "x-codeq-signature": codeq.digest("hex"),
  };
}

/** Decodes a secret as base64 if possible, as the receivers' libraries do. */
function keyOf(secret: string): Buffer {
  const text = secret.replace(/^whsec_/u, "");
  return base64Form.test(text) ? Buffer.from(text, "base64") : Buffer.from(text);
}
