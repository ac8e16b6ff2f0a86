/** Replaces ../tls.ts in the web build, where `fetch` has no settings for certificates. */

import { invalidArgument } from "../errors.ts";

export const TlsLoader = {
  of(source: unknown): undefined {
    if (source) throw invalidArgument("tls: needs Node.js; here, https uses the runtime's own CAs");
  },
};
