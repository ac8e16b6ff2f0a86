/**
 * Validates the manifest in deploy/kubernetes against the Kubernetes API schemas. A real API server
 * would also check references and run its admission plugins.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { parseAllDocuments } from "yaml";
import { apps, core, networking, policy } from "../../.ci/tools/kubernetes-models.ts";
import { read } from "./deploy.ts";

interface Resource {
  readonly apiVersion: string;
  readonly kind: string;
}

type Model = new (resource: Resource) => { validate(): void };

const kinds: Readonly<Record<string, object>> = {
  v1: core,
  "apps/v1": apps,
  "networking.k8s.io/v1": networking,
  "policy/v1": policy,
};

function validate(resource: Resource): void {
  const models = kinds[resource.apiVersion] as Readonly<Record<string, Model>>;
  const Kind = models[resource.kind] as Model;
  new Kind(resource).validate();
}

test("the Kubernetes manifest conforms to the API schemas", () => {
  const documents = parseAllDocuments(read("deploy/kubernetes/quorumq.yaml"));
  const resources = documents.map((document) => document.toJS() as Resource);
  assert.ok(resources.length >= 5);
  for (const resource of resources) validate(resource);
  const set = resources.find(({ kind }) => kind === "StatefulSet") as Resource;
  assert.throws(() => validate({ ...set, spec: { replicas: "three" } } as Resource), /replicas/);
});
