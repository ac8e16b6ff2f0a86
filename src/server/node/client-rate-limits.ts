/** Creates the client rate limiter, and registers its metrics. */
import { ClientRateLimiter, type RateLimitScope } from "../../common/base/client-rate-limiter.ts";
import { decodeJson, encodeJson } from "../../common/base/codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Timers } from "../../common/base/effects.ts";
import type { ProcessLink } from "../cluster/processes/link.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { broadcast } from "../router/remote/broadcast.ts";
import type { PeerRequest } from "../router/remote/rpc-client.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";
import type { ShardRouter } from "../router/shard-router.ts";

export function createRateLimiter(
  { tenants, addresses }: Config,
  { clock, metrics }: NodeEffects,
): ClientRateLimiter {
  const rates = new ClientRateLimiter(clock, {
    tenant: { requests: tenants.requestsPerSecond, bytes: tenants.bytesPerSecond },
    address: { requests: addresses.requestsPerSecond, bytes: addresses.bytesPerSecond },
  });
  metrics.counterFrom(
    "quorumq_rate_refusals_total",
    "Requests and frames rejected or delayed by a rate limit",
    () =>
      (Object.keys(rates.rejected) as RateLimitScope[]).map((by) => {
        return { value: rates.rejected[by], labels: { by } };
      }),
  );
  return rates;
}

/**
 * Makes the limits hold for all processes of a node together. Each sends the others what it has
 * charged, so what they admit in the meantime is charged to later periods.
 * @returns the handler of the other processes' reports
 */
export function shareRates(
  rates: ClientRateLimiter,
  link: ProcessLink,
  { routes }: ShardRouter,
  timers: Timers,
): { handleRequest(request: PeerRequest): void } {
  const deps = { routes, timers, peers: () => link.siblings() };
  const report = () => void broadcast(deps, rpcKinds.rates, rates.takeCharges());
  rates.onCharged = () => timers.after(constants.rateExchangeMs, report);
  return {
    handleRequest(request) {
      rates.addCharges(decodeJson(request.body));
      request.reply([encodeJson(null)]);
    },
  };
}
