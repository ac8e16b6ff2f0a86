/** Replaces ../worker/sandbox/serve.ts in the web build, which has no workers and so no sandboxes. */

export const serveSandbox = undefined;
