/** Runs a private PostgreSQL instance for a test, and PgBouncer in front of it, on loopback. */
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chownSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { program, requires } from "../prerequisites.ts";
import { freePort, makeDirectory } from "./process.ts";

export const needsPostgres = requires(program("initdb"), program("postgres"), program("pgbouncer"));

export interface Postgres {
  /** Returns the URL of a database. Every role may connect without a password. */
  url(database?: string, role?: string): string;
  /** Starts PgBouncer in transaction mode, and returns its equivalent of `url`. */
  startBouncer(): Promise<(database?: string) => string>;
  /** Ends all processes without a checkpoint, and starts the server again. */
  crash(): Promise<void>;
  stop(): Promise<void>;
}

/** @param settings - of the server; by default it does not sync */
export async function startPostgres(
  settings: Readonly<Record<string, string>> = { fsync: "off" },
): Promise<Postgres> {
  const directory = makeDirectory();
  const { path } = directory;
  // Both servers refuse to run as root.
  const idOf = (flag: string) => Number(execFileSync("id", [flag, "nobody"], { encoding: "utf8" }));
  const user = process.getuid?.() === 0 ? { uid: idOf("-u"), gid: idOf("-g") } : undefined;
  if (user) chownSync(path, user.uid, user.gid);
  const options = { ...user, cwd: path, env: { PATH: process.env["PATH"] } };
  const init = ["-D", "data", "-U", "test", "--auth=trust", "--no-sync", "--encoding=UTF8"];
  execFileSync("initdb", init, { ...options, stdio: "ignore" });

  const launch = (file: string, args: readonly string[], readyText: string) =>
    new Promise<ChildProcess>((resolve, reject) => {
      const child = spawn(file, args, { ...options, stdio: ["ignore", "ignore", "pipe"] });
      let log = "";
      child.stderr.setEncoding("utf8").on("data", (text: string) => {
        log = log.slice(-2000) + text;
        if (log.includes(readyText)) resolve(child);
      });
      child.once("exit", () => reject(new Error(`${file} has ended: ${log}`)));
    });
  const end = async (child: ChildProcess | undefined, signal: NodeJS.Signals) => {
    if (child?.kill(signal)) await once(child, "exit");
  };

  const port = await freePort();
  const all = { port, listen_addresses: "127.0.0.1", unix_socket_directories: "", ...settings };
  const flags = Object.entries(all).flatMap(([name, value]) => ["-c", `${name}=${value}`]);
  const start = () => launch("postgres", ["-D", "data", ...flags], "ready to accept connections");
  let server = await start();
  let bouncer: ChildProcess | undefined;
  const urlAt =
    (own: number) =>
    (database = "postgres", role = "test") =>
      `postgres://${role}@127.0.0.1:${own}/${database}`;

  return {
    url: urlAt(port),
    async startBouncer() {
      const own = await freePort();
      const lines = [
        "[databases]",
        `* = host=127.0.0.1 port=${port} user=test`,
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        `listen_port = ${own}`,
        "unix_socket_dir =",
        "auth_type = any",
        "pool_mode = transaction",
        // Consecutive statements then use different sessions.
        "server_round_robin = 1",
      ];
      writeFileSync(join(path, "pgbouncer.ini"), `${lines.join("\n")}\n`);
      bouncer = await launch("pgbouncer", ["pgbouncer.ini"], "process up");
      return urlAt(own);
    },
    async crash() {
      await end(server, "SIGQUIT");
      server = await start();
    },
    async stop() {
      await Promise.all([end(bouncer, "SIGKILL"), end(server, "SIGQUIT")]);
      directory.remove();
    },
  };
}
