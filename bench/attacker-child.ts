/**
 * A forked tenant that runs one load of test/integration/attacks/loads.ts until it is killed. It
 * sends a tally when the load has begun, and in response to every further message.
 */
import { once } from "node:events";
import { coreLoads, featureLoads, repeat } from "../test/integration/attacks/loads.ts";
import { tokens } from "../test/integration/attacks/target.ts";
import { Tenant } from "../test/integration/attacks/tenant.ts";
import { WebhookReceiver } from "../test/integration/webhook-receiver.ts";
import type { Target } from "./load/protocol.ts";

export interface AttackRequest {
  /** The name of a load, or `load/action` for one of its actions. */
  readonly row: string;
  readonly target: Target;
}

const clients = 16;

process.on("disconnect", () => process.exit());
const [{ row, target }] = (await once(process, "message")) as [AttackRequest];
const [name = "", only] = row.split("/");
const load = featureLoads[name] ?? coreLoads[name];
const actions = Object.entries(load?.actions ?? {}).filter(([one]) => (only ?? one) === one);
if (actions.length === 0) throw new Error(`there is no row ${row}`);

const attacker = {
  tenant: new Tenant(target.http, tokens.attacker),
  grpcPort: Number(target.grpc.split(":")[1]),
  receiver: (await WebhookReceiver.start(() => 204)).url,
  scaled: (count: number) => count,
};
await load?.setUp?.(attacker);

const tally = { accepted: 0, rejected: 0 };
process.on("message", () => process.send?.(tally));
process.send?.(tally);
await Promise.all(
  actions.map(([, action]) =>
    repeat(
      (n) => action(attacker, n),
      Math.round(clients / actions.length),
      tally,
      () => true,
    ),
  ),
);
