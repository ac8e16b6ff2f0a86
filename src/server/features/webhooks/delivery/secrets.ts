/**
 * The secrets that sign webhooks. Each tenant has its own, so that one tenant's receiver cannot
 * forge another's calls. None is stored: each is derived from a configured secret, the tenant's
 * name, and a generation number that grows when the tenant rotates its secret.
 */
import { createHmac } from "node:crypto";
import { constants } from "../../../../common/base/constants/index.ts";
import type { SecretGeneration } from "../../../../common/base/webhook-secrets.ts";
import { defaultTenant } from "../../../auth/token-entries.ts";

export interface ConfiguredSecrets {
  /** "" disables signing. */
  readonly secret: string;
  /** The previously configured secret, which also signs; or "". */
  readonly previousSecret: string;
}

export interface TenantSecrets {
  /** The tenant's own secrets, newest first, as `whsec_` and base64. */
  readonly own: readonly string[];
  /**
   * The configured secrets, which also sign for the tenant `default`, whose receivers may know
   * them.
   */
  readonly shared: readonly string[];
}

/** @param generation - undefined if the tenant has never rotated its secret */
export function secretsOf(
  { secret, previousSecret }: ConfiguredSecrets,
  tenant: string,
  generation: SecretGeneration = [0, 0],
  nowMs = 0,
): TenantSecrets {
  const [number, sinceMs] = generation;
  const isNew = number > 0 && nowMs - sinceMs < constants.webhookSecretMs;
  const numbers = isNew ? [number, number - 1] : [number];
  const all = [secret, previousSecret].filter((one) => one !== "");
  return {
    own: all.flatMap((one) => numbers.map((each) => ownSecret(one, tenant, each))),
    shared: tenant === defaultTenant ? all : [],
  };
}

/**
 * Derives a secret. Signed messages never start with this prefix, so no signature can equal one.
 */
function ownSecret(secret: string, tenant: string, generation: number): string {
  const what = `quorumq webhooks\0${tenant}${generation === 0 ? "" : `\0${generation}`}`;
  return `whsec_${createHmac("sha256", secret).update(what).digest("base64")}`;
}
