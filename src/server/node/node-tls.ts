/**
 * TLS for a node's listeners. The configured files are validated before anything listens, and
 * reloaded when they change.
 */

import { createPrivateKey, X509Certificate } from "node:crypto";
import { isIP, type Socket } from "node:net";
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import type { Acceptor } from "../../common/base/listener.ts";
import {
  type CertificateValidity,
  certificateValidity,
  Tls,
  type TlsMaterial,
} from "../../common/platform/tls.ts";
import type { NodeSecurity } from "../../engine/transport/sockets.ts";
import { nodeIdOf } from "../cluster/hash-layout.ts";
import { type Config, ConfigError } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { hasTls } from "../config/rules.ts";
import type { ConfigFiles } from "../config/sources.ts";

/** The extended key usage clientAuth (RFC 5280, 4.2.1.12). */
const clientUsage = "1.3.6.1.5.5.7.3.2";

/** @throws ConfigError if a file is unreadable or invalid */
export function createNodeTls(config: Config, effects: NodeEffects): NodeTls | null {
  const tls = hasTls(config) ? new NodeTls(config, effects) : null;
  effects.metrics.gaugeFrom(
    "quorumq_tls_certificate_end_timestamp_seconds",
    "Expiry of this node's certificate, in seconds since the epoch; 0 without TLS",
    () => [{ value: (tls?.validity.untilMs ?? 0) / 1000, labels: {} }],
  );
  return tls;
}

export class NodeTls {
  readonly http: Acceptor<Socket>;
  /** Requires no client certificate. */
  readonly metrics: Acceptor<Socket>;
  readonly grpc: Acceptor<Socket>;
  readonly nodes: NodeSecurity;
  private readonly config: Config;
  private readonly effects: NodeEffects;
  private readonly tls: Tls;
  private material: TlsMaterial;
  /** The last reload error, so that it is logged only once. */
  private lastError = "";
  private timer: TimerHandle;

  constructor(config: Config, effects: NodeEffects) {
    this.config = config;
    this.effects = effects;
    this.material = readTlsMaterial(config, effects.configFiles);
    this.tls = new Tls(effects.timers, this.material);
    const isOptional = config.tls.mode === "optional";
    const forClients = { acceptsPlain: isOptional, certificates: config.tls.clients };
    // The HTTP server decides per request, because health probes may use plaintext.
    const http = { ...forClients, protocol: "http/1.1", acceptsPlain: true } as const;
    this.http = this.tls.acceptor(http);
    this.metrics = this.tls.acceptor({ ...http, certificates: "ignored" });
    this.grpc = this.tls.acceptor({ ...forClients, protocol: "h2" });
    this.nodes = {
      acceptor: this.tls.acceptor({ acceptsPlain: isOptional, certificates: "required" }),
      dial: (to) => this.tls.dial(to),
      isOptional,
    };
    this.timer = this.schedulePoll();
    effects.logger.info("TLS", { mode: config.tls.mode, until: this.until });
  }

  get validity(): CertificateValidity {
    return certificateValidity(this.material);
  }

  /** The certificate's expiry, formatted for the log. */
  private get until(): string {
    return new X509Certificate(this.material.cert).validTo;
  }

  stop(): void {
    this.timer.cancel();
  }

  private schedulePoll(): TimerHandle {
    return this.effects.timers.after(constants.tlsPollMs, () => {
      this.timer = this.schedulePoll();
      this.reload();
    });
  }

  /**
   * Reloads the files. If one is unusable, the current ones remain in effect.
   * Certificate and key are separate files and may briefly mismatch. The next poll then retries.
   */
  reload(): void {
    const { config, effects, material, tls } = this;
    try {
      const next = readTlsMaterial(config, effects.configFiles);
      this.lastError = "";
      if (next.cert === material.cert && next.key === material.key && next.ca === material.ca)
        return;
      tls.replace(next);
      this.material = next;
      effects.logger.info("certificates reloaded", { until: this.until });
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      if (reason === this.lastError) return;
      this.lastError = reason;
      effects.logger.error("failed to reload certificates; keeping the current ones", { reason });
    }
  }
}

/** @throws ConfigError if a file is unreadable or invalid */
export function readTlsMaterial(config: Config, files: ConfigFiles): TlsMaterial {
  const problems: string[] = [];
  const read = (key: "cert" | "key" | "ca"): string => {
    const path = config.tls[key];
    if (path === "") return "";
    try {
      return files.read(path);
    } catch (error) {
      problems.push(`tls.${key}: ${error instanceof Error ? error.message : String(error)}`);
      return "";
    }
  };
  const material = { cert: read("cert"), key: read("key"), ca: read("ca") };
  if (problems.length === 0) problems.push(...validateMaterial(material, config));
  if (problems.length > 0) throw new ConfigError(problems);
  return material;
}

function validateMaterial({ cert, key, ca }: TlsMaterial, config: Config): readonly string[] {
  const { tls, raft, hashRouting } = config;
  const own = orNull(() => new X509Certificate(cert));
  if (own === null) return [`tls.cert: ${tls.cert}: no certificate in PEM form`];
  const secret = orNull(() => createPrivateKey(key));
  if (secret === null)
    return [`tls.key: ${tls.key}: no private key in PEM form without a password`];
  if (ca !== "" && orNull(() => new X509Certificate(ca)) === null) {
    return [`tls.ca: ${tls.ca}: no certificate in PEM form`];
  }
  if (!own.checkPrivateKey(secret)) return [`tls.key: ${tls.key} is not the key of ${tls.cert}`];
  const isJoined = raft.enabled || hashRouting.enabled;
  return isJoined ? validatePeerUse(own, config) : [];
}

/**
 * Finds the problems for which peers would reject the certificate, visibly only in their own logs.
 */
function validatePeerUse(own: X509Certificate, config: Config): readonly string[] {
  const { tls, raft, hashRouting } = config;
  const id = nodeIdOf(config);
  const usages: readonly string[] | undefined = own.keyUsage;
  if (usages !== undefined && !usages.includes(clientUsage)) {
    return [
      `tls.cert: ${tls.cert} is for servers only, and a node is a client of the others: it needs the extended key usage clientAuth, which public CAs no longer issue; "quorumq certs" creates such certificates`,
    ];
  }
  const host = [...raft.peers, ...hashRouting.nodes].find((peer) => peer.id === id)?.host ?? id;
  const isNamed = own.checkHost(id) ?? (isIP(host) === 0 ? own.checkHost(host) : own.checkIP(host));
  if (isNamed !== undefined) return [];
  return [
    `tls.cert: ${tls.cert} is neither for this node's name, ${id}, nor for its host, ${host}`,
  ];
}

function orNull<T>(make: () => T): T | null {
  try {
    return make();
  } catch {
    return null;
  }
}
