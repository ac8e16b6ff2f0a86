/** Runs a private Redis server for a test, without persistence. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { freePort, makeDirectory } from "../process.ts";

export interface TestRedis {
  readonly port: number;
  stop(): Promise<void>;
}

/** @param settings - returns further settings, such as `{ requirepass: "…" }`, given the port */
export async function startRedis(
  settings: (port: number) => Readonly<Record<string, string | number>> = () => ({}),
): Promise<TestRedis> {
  const port = await freePort();
  const directory = makeDirectory();
  const all = { bind: "127.0.0.1", port, dir: directory.path, save: "", ...settings(port) };
  const args = Object.entries(all).flatMap(([name, value]) => [`--${name}`, `${value}`]);
  const child = spawn("redis-server", args, { stdio: ["ignore", "pipe", "inherit"] });
  const kill = () => child.kill("SIGKILL");
  process.once("exit", kill);
  const exited = once(child, "exit");
  let log = "";
  await new Promise<void>((resolve, reject) => {
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      log += text;
      if (/ready to accept connections/iu.test(log)) resolve();
    });
    exited.then(() => reject(new Error(`redis-server has exited: ${log}`)), reject);
  });
  return {
    port,
    async stop() {
      process.removeListener("exit", kill);
      kill();
      await exited;
      directory.remove();
    },
  };
}
