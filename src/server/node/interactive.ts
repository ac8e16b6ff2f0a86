/** What `quorumq serve` prints on a terminal, in place of its JSON log. */
import type { Config, ParsedConfig } from "../config/config.ts";
import type { ManagedNode } from "../config/node-environment.ts";
import { localAddressesOf } from "./ready-file.ts";

/** Returns the log settings for a terminal: text, and by default only warnings and errors. */
export function interactiveLog({ log }: Config, origins: ParsedConfig["origins"]): Config["log"] {
  return { format: "text", level: origins["log.level"] === "default" ? "warn" : log.level };
}

/** Wraps a node so that it prints its addresses once it serves. */
export function withSummary(node: ManagedNode, config: Config): ManagedNode {
  const { url, grpc } = localAddressesOf(config);
  const lines = [
    "QuorumQ is running.",
    "",
    ...(config.http.dashboard ? [`  Dashboard  ${url}`] : []),
    `  HTTP API   ${url}/v1`,
    ...(grpc === "" ? [] : [`  gRPC       ${grpc}`]),
    `  Data       ${config.storage.path}`,
    "",
    "Press Ctrl-C to stop.",
  ];
  return {
    reloadTokens: () => node.reloadTokens(),
    stop: () => node.stop(),
    async start() {
      await node.start();
      console.log(lines.join("\n"));
    },
  };
}
