/** Reads the files in deploy/ in a form that can be tried on this machine. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parse } from "yaml";
import type { Env } from "./process.ts";

export const root = fileURLToPath(new URL("../..", import.meta.url));

export function read(path: string): string {
  return readFileSync(join(root, path), "utf8");
}

/** Paths of all files in deploy/ whose names end with `ending`. */
export function deployFiles(ending: string): string[] {
  return (
    readdirSync(join(root, "deploy"), { recursive: true, encoding: "utf8" })
      // templates become YAML only when Helm has filled them
      .filter((name) => name.endsWith(ending) && !name.includes("/templates/"))
      .map((name) => `deploy/${name}`)
      .sort()
  );
}

export interface Service {
  readonly environment: Env;
  /** "127.0.0.1:8081:8080" */
  readonly ports: readonly string[];
  readonly volumes?: readonly string[];
  readonly build?: object;
}

/** Returns the image's environment variables, except for the data path. */
export function imageEnv(): Env {
  const [, text = ""] = /^ENV ((?:.*\\\n)*.*)$/m.exec(read("deploy/Dockerfile")) ?? [];
  const pairs = [...text.matchAll(/(\w+)=(\S+)/g)].map(([, name, value]) => [name, value]);
  return Object.fromEntries(pairs.filter(([name]) => name !== "QUORUMQ_STORAGE_PATH"));
}

/** Services of a compose file, with the variables replaced as the engine does. */
export function composeServices(path: string, given: Env = {}): Readonly<Record<string, Service>> {
  const text = read(path);
  const filled = parse(
    text,
    (_key, value) => (typeof value === "string" ? fill(value, given) : value),
    {
      merge: true,
    },
  );
  return (filled as { readonly services: Record<string, Service> }).services;
}

/** `${NAME}`, `${NAME:-default}` and `${NAME:?message}` */
function fill(text: string, given: Env): string {
  return text.replaceAll(
    /\$\{(\w+)(?:(:-|:\?)([^}]*))?\}/g,
    (_, name: string, form?: string, more = "") => {
      const value = given[name];
      if (value !== undefined && value !== "") return value;
      if (form === ":-") return more;
      throw new Error(`${name}: ${more}`);
    },
  );
}

/** "n1=host:port,n2=…" by name. */
export function byName(list: string | undefined): Map<string, string> {
  const entries = (list ?? "").split(",").map((entry) => entry.split("=", 2));
  return new Map(entries.map(([name = "", value = ""]) => [name, value]));
}

/** Sections of a systemd unit; a repeated key adds a line. */
export function unitOf(path: string): Map<string, string> {
  const lines = read(path)
    .split("\n")
    .filter((line) => /^\w+=/.test(line));
  const unit = new Map<string, string>();
  for (const line of lines) {
    const at = line.indexOf("=");
    const key = line.slice(0, at);
    const known = unit.get(key);
    const value = line.slice(at + 1);
    unit.set(key, known === undefined ? value : `${known}\n${value}`);
  }
  return unit;
}

interface EnvEntry {
  readonly name: string;
  readonly value?: string;
  readonly valueFrom?: {
    readonly fieldRef?: { readonly fieldPath: string };
    readonly secretKeyRef?: { readonly name: string; readonly key: string };
  };
}

interface Probe {
  readonly httpGet: { readonly path: string; readonly port: string };
}

export interface Container {
  readonly env: readonly EnvEntry[];
  readonly command: readonly string[];
  readonly args: readonly string[];
  readonly ports: readonly { readonly name: string; readonly containerPort: number }[];
  readonly volumeMounts: readonly { readonly name: string; readonly mountPath: string }[];
  readonly livenessProbe: Probe;
  readonly readinessProbe: Probe;
  readonly startupProbe: Probe;
}

/** The environment of a pod's container. */
export function podEnv(container: Container, pod: string, secrets: Env): Env {
  const env: Record<string, string> = {};
  for (const { name, value, valueFrom } of container.env) {
    const { fieldRef, secretKeyRef } = valueFrom ?? {};
    const found =
      value?.replace(/\$\((\w+)\)/gu, (text, earlier: string) => env[earlier] ?? text) ??
      (fieldRef?.fieldPath === "metadata.namespace" ? "queues" : undefined) ??
      (fieldRef?.fieldPath === "metadata.name" ? pod : undefined) ??
      (fieldRef?.fieldPath.startsWith("metadata.labels") ? "" : undefined) ??
      (secretKeyRef && secrets[secretKeyRef.key]);
    if (found === undefined) throw new Error(`${name} of ${pod} has no value`);
    env[name] = found;
  }
  return env;
}

export interface Port {
  readonly name: string;
  readonly port: number;
}

/** The variables that Kubernetes sets in each pod for these services. */
export function serviceVariables(
  services: readonly { readonly name: string; readonly ports: readonly Port[] }[],
): Env {
  const env: Record<string, string> = {};
  const ip = "10.96.0.12";
  for (const service of services) {
    const name = service.name.toUpperCase().replaceAll("-", "_");
    env[`${name}_SERVICE_HOST`] = ip;
    for (const { name: label, port } of service.ports) {
      env[`${name}_SERVICE_PORT_${label.toUpperCase()}`] = String(port);
      env[`${name}_PORT`] ??= `tcp://${ip}:${port}`;
      env[`${name}_PORT_${port}_TCP`] = `tcp://${ip}:${port}`;
      env[`${name}_PORT_${port}_TCP_ADDR`] = ip;
    }
  }
  return env;
}
