/** How the SDK identifies itself to servers. */

// A bundle has no package.json, so a test keeps the two in sync.
/** The version of the package `quorumq`. */
export const sdkVersion: string = "0.2.0";

/** The User-Agent, which servers show next to the tasks that this process holds. */
export const userAgent = `quorumq-js/${sdkVersion}`;
