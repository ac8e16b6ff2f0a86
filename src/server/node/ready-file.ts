/** The file of the setting `readyFile`, from which scripts learn a node's addresses. */
import { renameSync, rmSync, writeFileSync } from "node:fs";
import { type Config, ConfigError } from "../config/config.ts";
import type { ManagedNode } from "../config/node-environment.ts";
import { isEncrypted } from "../config/rules.ts";
import { type Address, formatAddress, isUnspecified } from "../config/value-types.ts";

/** Returns the addresses at which a client on this machine reaches the node. */
export function localAddressesOf(config: Config) {
  const { http, grpc, metrics } = config;
  const local = ({ host, port }: Address) =>
    formatAddress({ host: isUnspecified(host) ? "127.0.0.1" : host, port });
  return {
    url: `${isEncrypted(config) ? "https" : "http"}://${local(http)}`,
    grpc: grpc.addr.map(local).join(","),
    metrics: metrics.addr && local(metrics.addr),
  };
}

/**
 * Wraps a node so that the file exists while it serves.
 * @throws ConfigError if the file cannot be written
 */
export function withReadyFile(node: ManagedNode, config: Config): ManagedNode {
  const path = config.readyFile;
  if (path === "") return node;
  const content = { pid: process.pid, ...localAddressesOf(config) };
  const write = (step: () => void) => {
    try {
      step();
    } catch (error) {
      throw new ConfigError([`readyFile: ${(error as Error).message}`]);
    }
  };
  const remove = () => rmSync(path, { force: true });
  // A node that was killed has left its file behind.
  write(remove);
  return {
    reloadTokens: () => node.reloadTokens(),
    async start() {
      await node.start();
      write(() => {
        writeFileSync(`${path}.tmp`, `${JSON.stringify(content)}\n`);
        renameSync(`${path}.tmp`, path);
      });
    },
    stop() {
      remove();
      return node.stop();
    },
  };
}
