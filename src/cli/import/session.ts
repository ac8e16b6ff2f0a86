/** An import's calls on its queue in QuorumQ, and their counterparts in a dry run. */
import { queueDeclaration } from "../../clients/bullmq/job-codec.ts";
import { jsonOfFields, operationPath } from "../../clients/typescript/http/encode.ts";
import type { HttpRequester } from "../../clients/typescript/http/request.ts";
import { QueueSession } from "../../clients/typescript/transactions/session.ts";
import type {
  QueueValueRecord,
  ReadQueueRequest,
  TransactionCheckRecord,
  TransactionResultRecord,
} from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes } from "../exit-codes.ts";

export type ImportSession = Pick<QueueSession, "read" | "transactJson">;

/** Has the server check a transaction, given as JSON, and the queue's declaration if it needs one. */
export async function checkTransaction(http: HttpRequester, queue: string, json: string) {
  const path = operationPath("checkTransactions", [queue]);
  const body = `{"declaration":${jsonOfFields(queueDeclaration)},"transactions":[${json}]}`;
  const request = { method: "POST", path, body, isRepeatable: true, changes: false } as const;
  return (await http.request(request, {})) as TransactionCheckRecord;
}

/** What the checked transactions of several queues would together use of the quotas. */
export class QuotaTally {
  private tasks = 0;
  private storedBytes = 0;
  private readonly newQueues = new Map<string, number>();
  private queues = 0;
  private readonly values = new Map<string, number>();

  /** @throws CliError rate_limited */
  add(queue: string, { needed, free }: TransactionCheckRecord): void {
    this.tasks += needed.tasks;
    this.storedBytes += needed.storedBytes;
    this.queues += needed.queues - (this.newQueues.get(queue) ?? 0);
    this.newQueues.set(queue, needed.queues);
    const values = (this.values.get(queue) ?? 0) + needed.values;
    this.values.set(queue, values);
    const totals = {
      tasks: this.tasks,
      storedBytes: this.storedBytes,
      queues: this.queues,
      values,
    };
    for (const name of ["tasks", "storedBytes", "queues", "values"] as const) {
      if (needed[name] === 0 || totals[name] <= (free[name] ?? Number.POSITIVE_INFINITY)) continue;
      const what = name === "values" ? `the values of ${queue}` : `the quota tenants.${name}`;
      const text = `the import needs more than the ${free[name]} that are free of ${what}`;
      throw new CliError(cliExitCodes.unavailable, "rate_limited", text);
    }
  }
}

/** Reads the queue if it exists, and has transactions checked instead of run. */
export class DryRunSession implements ImportSession {
  private readonly http: HttpRequester;
  private readonly queue: string;
  private readonly quotas: QuotaTally;
  /** Null if the queue has yet to be declared. */
  private readonly reader: QueueSession | null;
  private readonly isAdmin: boolean;

  constructor(
    http: HttpRequester,
    queue: string,
    { isDeclared, roles }: TransactionCheckRecord,
    quotas: QuotaTally,
  ) {
    this.isAdmin = roles.includes("admin");
    this.http = http;
    this.queue = queue;
    this.quotas = quotas;
    this.reader = isDeclared ? new QueueSession(http, queue) : null;
  }

  get isDeclared(): boolean {
    return this.reader !== null;
  }

  /** Stands for a change of the queue's settings. @throws CliError permission_denied */
  checkIsAdmin(): void {
    if (this.isAdmin) return;
    const text = `importing the pause, the limits or the retention of the queue ${this.queue} needs the role admin`;
    throw new CliError(cliExitCodes.noPermission, "permission_denied", text);
  }

  async read(request: ReadQueueRequest = {}) {
    if (this.reader !== null) return this.reader.read(request);
    const { tasks = [], keys = [] } = request;
    return {
      nowMs: this.http.clock.wallMs(),
      counts: { ready: 0, ranked: 0, delayed: 0, leased: 0, completed: 0, failed: 0 },
      paused: false,
      tasks: tasks.map(() => null),
      values: keys.map(() => null),
    };
  }

  async transactJson(json: string): Promise<TransactionResultRecord> {
    const check = await checkTransaction(this.http, this.queue, json);
    this.quotas.add(this.queue, check);
    return check.results[0] ?? {};
  }
}

/** Returns the values that exist, by their keys. A key that is too long has none. */
export async function readValues(session: ImportSession, wanted: readonly string[]) {
  const keys = wanted.filter((key) => Buffer.byteLength(key) <= constants.valueKeyBytes);
  const found = new Map<string, QueueValueRecord>();
  if (keys.length === 0) return found;
  for (const stored of (await session.read({ keys })).values) {
    if (stored) found.set(stored.key, stored);
  }
  return found;
}
