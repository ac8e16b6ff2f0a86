/** The steps of a sequence, and how they are printed. */
import type { Feature } from "./model/model.ts";
import type { ApiRequest } from "./protocol.ts";

export const claimRoute = "POST /tasks/claim/bulk";

export type Step =
  | ({ readonly kind: "request" } & ApiRequest)
  | { readonly kind: "wait"; readonly ms: number }
  /** The workers whose claims are waiting close their connections. */
  | { readonly kind: "disconnect" }
  /** The power fails, and returns after `ms`. */
  | { readonly kind: "restart"; readonly ms: number };

export interface Setup {
  /** Seeds the product's randomness, and the generator. */
  readonly seed: number;
  readonly shards: number;
  /** The features of the model. */
  readonly features: readonly Feature[];
}

export interface Sequence extends Setup {
  readonly steps: readonly Step[];
}

export function describeStep(step: Step): string {
  if (step.kind === "wait") return `wait ${step.ms} ms`;
  if (step.kind === "disconnect") return "the waiting workers disconnect";
  if (step.kind === "restart") return `restart after ${step.ms} ms`;
  const path = step.route.replace(/:(\w+)/g, (_, name) => step.params?.[name] ?? "");
  const body = JSON.stringify(step.body ?? {}).replace(/"(\w+)":/g, "$1: ");
  return body === "{}" ? path : `${path} ${body.replace(/,(?=\S)/g, ", ")}`;
}
