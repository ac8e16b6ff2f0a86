/** Debian's PostgreSQL on loopback, with its own directory. Every commit waits for an fsync. */
import { execFileSync, spawnSync } from "node:child_process";
import { chownSync, mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { freePort } from "../free-port.ts";
import { Daemon } from "./daemon.ts";
import { outputOf } from "./peer.ts";

/** The first two are the defaults. The others keep checkpoints and evictions out of a short run. */
const settings = ["fsync=on", "synchronous_commit=on", "shared_buffers=512MB", "max_wal_size=4GB"];

/** Debian does not put the server's programs on the PATH. @throws PeerMissingError */
function programOf(name: string): string {
  return join(outputOf("pg_config", ["--bindir"]), name);
}

/** @throws PeerMissingError */
export function postgresVersion(): string {
  const [version] = /\d+\.\d+/.exec(outputOf(programOf("postgres"), ["--version"])) ?? [];
  return `PostgreSQL ${version ?? "unknown"}`;
}

/** The server does not run as root. */
function serverAccount() {
  if (process.getuid?.() !== 0) return undefined;
  const idOf = (flag: string) => Number(outputOf("id", [flag, "postgres"]));
  return { uid: idOf("-u"), gid: idOf("-g") };
}

export interface PostgresServer {
  /** The connection string of a superuser, without the name of a database. */
  readonly url: string;
  readonly pid: number;
  stop(): Promise<void>;
}

/** @param folder - must be accessible to the account `postgres` if this process runs as root */
export async function startPostgresServer(folder: string): Promise<PostgresServer> {
  const port = await freePort();
  const directory = mkdtempSync(join(folder, "postgres-bench-"));
  const user = serverAccount();
  let daemon: Daemon | undefined;
  const stop = async () => {
    // SIGTERM would wait for the clients to disconnect.
    await daemon?.stop(() => process.kill((daemon as Daemon).pid, "SIGINT"));
    rmSync(directory, { recursive: true, force: true });
  };
  try {
    if (user !== undefined) chownSync(directory, user.uid, user.gid);
    const init = ["--pgdata", directory, "--username", "bench", "--auth", "trust"];
    execFileSync(programOf("initdb"), init, { ...user, cwd: directory, stdio: "pipe" });
    const address = ["-h", "127.0.0.1", "-p", String(port)];
    const args = ["-D", directory, "-k", "", ...address, ...settings.flatMap((one) => ["-c", one])];
    daemon = new Daemon({ program: programOf("postgres"), args, user });
    await daemon.until(async () => spawnSync(programOf("pg_isready"), address).status === 0);
  } catch (error) {
    await stop();
    throw error;
  }
  return { url: `postgresql://bench@127.0.0.1:${port}`, pid: daemon.pid, stop };
}
