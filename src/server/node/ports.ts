/** Creates the admin, bulk and feature services that the HTTP edge calls. */

import type { Network } from "../cluster/network.ts";
import type { RoutedServices } from "../edge/http/context.ts";
import type { FeatureContext } from "../features/feature.ts";
import type { RaftGroupView } from "../router/admin/admin.ts";
import { AdminRouter } from "../router/admin/admin-router.ts";
import { BulkRouter } from "../router/admin/bulk-actions.ts";
import { ShardClient } from "../router/shard-client.ts";
import { forwardingRouter, type ShardRouter, trackingRouter } from "../router/shard-router.ts";
import type { WriteTracker } from "../router/write-tracker.ts";
import { features, settingsChecks, settingsListeners } from "./features.ts";

export interface PortsDeps extends Omit<FeatureContext, "shards" | "router" | "admin"> {
  readonly network: Network | null;
  /** Returns the shards that other processes of this node run. */
  readonly otherGroups: () => readonly RaftGroupView[];
}

export interface Ports extends RoutedServices {
  readonly admin: AdminRouter;
  /** The same interfaces for requests that must be forwarded instead of redirected. */
  readonly forwarding: RoutedServices & { readonly router: ShardRouter };
}

export function createPorts(router: ShardRouter, deps: PortsDeps): Ports {
  return { ...portsOf(router, deps), forwarding: portsOf(forwardingRouter(router), deps) };
}

function portsOf(router: ShardRouter, deps: PortsDeps) {
  return {
    ...servicesOf(router, deps, features),
    tracking(writes: WriteTracker, name: string) {
      const needed = features.filter((feature) => feature.name === name);
      return servicesOf(trackingRouter(router, writes), deps, needed);
    },
  };
}

function servicesOf(router: ShardRouter, deps: PortsDeps, needed: typeof features) {
  const { network, config } = deps;
  const shards = new ShardClient(router);
  const admin = new AdminRouter({
    ...deps,
    shards,
    settingsChecks,
    settingsListeners,
    tenants: config.tenants,
    peers: () => network?.transport.peers() ?? [],
    placement: () => network?.map.table ?? null,
  });
  const context = { ...deps, shards, router, admin };
  const services = Object.fromEntries(
    needed.map((feature) => [feature.name, feature.createService?.(context)]),
  );
  return { router, admin, bulk: new BulkRouter(context), services };
}
