/** The list of a queue's workers and event listeners. Each keeps a value that expires without it. */
import { hostname } from "node:os";
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import { randomHex } from "../typescript/http/encode.ts";
import type { Connection } from "./connection.ts";
import { valueKeys } from "./job-codec.ts";

interface ClientRecord {
  readonly name: string;
  readonly address: string;
  /** By the server's clock. */
  readonly sinceMs: number;
}

export class Presence {
  private readonly connection: Connection;
  private key: string | undefined;
  private timer: TimerHandle | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  async announce(name: string): Promise<void> {
    const { http, session } = this.connection;
    this.key ??= valueKeys.client(randomHex(http.effects.random, 8));
    const record = { name, address: `${hostname()}:${process.pid}`, sinceMs: session.nowMs };
    const ttlSeconds = constants.bullmqPresenceMs / 1000;
    const put = { op: "put", key: this.key, value: JSON.stringify(record), ttlSeconds } as const;
    const renew = async () => {
      this.timer?.cancel();
      // The list is informational, so a failure only leaves this client out until the next renewal.
      await session.transact({ operations: [put] }).catch(() => undefined);
      if (this.key === undefined) return;
      this.timer = http.effects.timers.after(constants.bullmqPresenceMs / 3, () => void renew());
      this.timer.unref?.();
    };
    await renew();
  }

  withdraw(): void {
    const { key } = this;
    this.timer?.cancel();
    this.key = undefined;
    if (key === undefined) return;
    const operations = [{ op: "delete", key } as const];
    this.connection.session.transact({ operations }).catch(() => undefined);
  }
}

/** Returns the clients in the format of Redis' `CLIENT LIST`. */
export async function listClients(connection: Connection): Promise<string> {
  const prefix = valueKeys.client("");
  const values = await connection.listValues(prefix);
  const clients = values.map(({ key, value }) => ({
    id: key.slice(prefix.length),
    ...(JSON.parse(value) as ClientRecord),
  }));
  const lineOf = ({ id, name, address, sinceMs }: (typeof clients)[number]) => {
    const age = Math.max(Math.floor((connection.session.nowMs - sinceMs) / 1000), 0);
    return `id=${id} addr=${address} name=${name.replace(/\s/gu, "_")} age=${age}`;
  };
  return clients
    .sort((a, b) => a.sinceMs - b.sinceMs)
    .map(lineOf)
    .join("\n");
}
