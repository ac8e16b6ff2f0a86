/** Renders the chart, and turns its pods into the environments of local processes. */
import { spawnSync } from "node:child_process";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parseAllDocuments } from "yaml";
import { program } from "../prerequisites.ts";
import { type Container, imageEnv, podEnv } from "./deploy.ts";
import { type Env, runQuorumq } from "./process.ts";

const chart = fileURLToPath(new URL("../../deploy/helm/quorumq", import.meta.url));
// .ci/install-tools can provide Helm only through micromamba.
export const helm = { ...program("helm", "version"), isOptional: !program("micromamba").isPresent };

/** @throws Error with helm's message */
export function render(values: object): string {
  const input = JSON.stringify({ existingSecret: "own", ...values });
  const args = ["template", "quorumq", chart, "--namespace", "queues", "--values", "-"];
  const { status, stdout, stderr } = spawnSync("helm", args, { input, encoding: "utf8" });
  if (status !== 0) throw new Error(stderr);
  return stdout;
}

/** The fields that the tests read, by kind. */
interface Specs {
  readonly StatefulSet: { template: { spec: { containers: [Container] } } };
  readonly Job: Specs["StatefulSet"];
  readonly ConfigMap: Env;
  readonly Certificate: { dnsNames: string[]; ipAddresses: string[] };
  readonly PodMonitor: { podMetricsEndpoints: [{ scheme: string; tlsConfig: Env }] };
  readonly ScaledObject: { minReplicaCount: number; triggers: [{ metadata: Env }] };
}

export function specOf<Kind extends keyof Specs>(text: string, kind: Kind): Specs[Kind] {
  const resources = parseAllDocuments(text).map((document) => document.toJS());
  const { spec, data } = resources.find((resource) => resource?.kind === kind);
  return spec ?? data;
}

export const token = "t".repeat(32);

/** Writes the chart's Secrets into folders. @param hosts - further names for the certificate */
export async function writeSecrets(directory: string, text: string, hosts: string[] = []) {
  const { dnsNames, ipAddresses } = specOf(text, "Certificate");
  const file = (name: string) => join(directory, "tls", name);
  await runQuorumq(["certs", "--out", file(""), `tls=${[...dnsNames, ...ipAddresses, ...hosts]}`]);
  const keys = { "tls.pem": "tls.crt", "tls-key.pem": "tls.key", "ca.pem": "ca.crt" };
  for (const [from, to] of Object.entries(keys)) renameSync(file(from), file(to));
  mkdirSync(join(directory, "tokens"));
  const tokens = JSON.stringify([{ token, subject: "a", roles: ["producer", "worker", "admin"] }]);
  writeFileSync(join(directory, "tokens", "tokens.yaml"), tokens, { mode: 0o440 });
}

/** Returns the environment of a pod, with the paths of `writeSecrets` for its volumes. */
export function envOf(
  directory: string,
  text: string,
  pod: string,
  kind: "StatefulSet" | "Job" = "StatefulSet",
): Env {
  const [container] = specOf(text, kind).template.spec.containers;
  let env = JSON.stringify(podEnv(container, pod, { "raft-secret": "s".repeat(32) }));
  for (const { name, mountPath } of container.volumeMounts ?? []) {
    if (name !== "tmp") env = env.replaceAll(`"${mountPath}/`, `"${join(directory, name)}/`);
  }
  return {
    ...imageEnv(),
    ...(kind === "StatefulSet" && specOf(text, "ConfigMap")),
    ...JSON.parse(env),
  };
}
