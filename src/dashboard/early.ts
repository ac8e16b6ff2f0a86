/**
 * Prefetches the first page's data while the main bundle is still loading. This script is therefore
 * small and standalone. `api.ts` consumes the responses.
 */
declare global {
  /** Responses by URL, each used once; null if the request failed. */
  var prefetched: Map<string, Promise<Response | null>> | undefined;
}

const addresses = ["v1/identity", "v1/admin/overview", "v1/queues?limit=1000"];

/**
 * No prefetch if the main bundle ran first, for a share link, or on return from a token issuer,
 * when there is no token yet.
 */
const isNeeded = !/[?&]link=/u.test(location.hash) && !/[?&]state=/u.test(location.search);
if (globalThis.prefetched === undefined && isNeeded) {
  const token = sessionStorage.getItem("quorumq-token");
  const headers: Record<string, string> = { "quorumq-forward": "yes" };
  if (token !== null) headers["authorization"] = `Bearer ${token}`;
  globalThis.prefetched = new Map(
    addresses.map((address) => [address, fetch(address, { headers }).catch(() => null)]),
  );
}

export {};
