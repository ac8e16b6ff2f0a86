/**
 * Runs the tables in tables/. Each row is a command and its result: `command -> result`.
 *
 *   == name                      a case: an empty shard at time 0
 *   @1500 create a q=mail n=2    moves the time to 1500 ms; block `a` of two tasks: a.0 and a.1
 *   claim q=mail count=2         -> a.0#1 a.1#1 T1 until 301500   (#attempt, token, end of lease)
 *   complete a.0 token=T1 result=x
 *   show a.0 | counts q=mail | checkpoint | crash
 *
 * Lower-case labels are blocks, and upper-case labels are tasks with an idempotency key. Keys sort
 * like their labels. `create a repeatable` stands for a block whose key a client chose, and
 * `create K L` creates two keyed tasks with one command.
 */

import { type ErrorCode, errorCodes } from "../../../../src/common/base/errors.ts";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import {
  type BackoffPolicy,
  backoffPolicies,
} from "../../../../src/common/base/task/backoff-policies.ts";
import {
  type QueueSettings,
  queueSettingFields,
} from "../../../../src/common/base/task/queue-settings.ts";
import { failureReasons } from "../../../../src/common/base/task/state.ts";
import { type Settings, taskExists } from "../../../../src/engine/queue/command.ts";
import { col, failureReasonOf } from "../../../../src/engine/queue/state/block.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";
import { Engine, type EngineOptions, stateNames } from "./engine.ts";
import { Model } from "./model/model.ts";
import type { Op, Outcome, SettleItem, SettleOp, TaskName } from "./ops.ts";
import { blockKeyOf } from "./ops.ts";

/** Time 0 of a case. A full minute, because retention ends on full minutes. */
const epochMs = 1_800_000_000_000;
/** Default lease, ms. */
const leaseMs = 300_000;

export interface TableCase {
  readonly name: string;
  readonly rows: readonly string[];
}

export function parseTable(text: string): TableCase[] {
  const cases: { name: string; rows: string[] }[] = [];
  for (const line of text.split("\n")) {
    if (line.startsWith("== ")) cases.push({ name: line.slice(3), rows: [] });
    else if (line.trim() !== "" && !line.startsWith("#")) cases.at(-1)?.rows.push(line);
  }
  return cases;
}

interface Row {
  readonly verb: string;
  readonly names: readonly string[];
  readonly options: ReadonlyMap<string, string>;
}

function parseRow(text: string): Row {
  const [verb = "", ...words] = text.split(/ +/);
  const options = new Map<string, string>();
  const names: string[] = [];
  for (const word of words) {
    const at = word.indexOf("=");
    if (at > 0) options.set(word.slice(0, at), word.slice(at + 1));
    else names.push(word);
  }
  return { verb, names, options };
}

/** Runs a case and returns the result of each row. The model must agree with every result. */
export class TableRunner {
  private readonly engine: Engine;
  private readonly model = new Model();
  private readonly tokens: number[] = [];
  private readonly labels = new Map<string, string>();
  private readonly everyRowStored: boolean;
  private now = 0;

  /** @param everyRowStored - before every row: checkpoint, evict everything and read it back */
  constructor(options: EngineOptions, everyRowStored: boolean) {
    this.engine = new Engine(options);
    this.everyRowStored = everyRowStored;
  }

  /** Returns the result as a string, or both results if the model differs. */
  async runScenario(text: string): Promise<string> {
    let command = text;
    const timed = /^@(\d+) (.*)$/.exec(text);
    if (timed) {
      this.now = Number(timed[1]);
      command = timed[2] as string;
    }
    if (this.everyRowStored) {
      this.engine.checkpoint();
      await this.engine.crash(false);
    }
    const row = parseRow(command);
    const own = await this.runDirective(row);
    if (own !== null) return own;
    const op = this.toOp(row);
    const time = epochMs + this.now;
    const [outcome] = await this.engine.run(time, [op]);
    this.engine.check();
    const wanted = this.model.apply(op, time, this.engine.index, 0);
    const got = this.format(outcome as Outcome, row);
    const want = this.format(wanted, row);
    return got === want ? got : `${got} BUT THE MODEL SAYS ${want}`;
  }

  /** Runs a row that is not a command. */
  private async runDirective(row: Row): Promise<string | null> {
    switch (row.verb) {
      case "checkpoint":
        this.engine.checkpoint();
        return "done";
      case "crash":
        await this.engine.crash(false);
        return "done";
      case "show":
        return row.names.map((name) => this.show(this.task(name))).join(" | ");
      case "counts": {
        const counts = this.engine.counts(this.tenant(row), row.options.get("q") ?? "mail");
        const shown = Object.entries(counts).filter(([, count]) => count !== 0);
        return shown.map(([state, count]) => `${state}=${count}`).join(" ") || "empty";
      }
      default:
        return null;
    }
  }

  private tenant(row: Row): string {
    return row.options.get("tenant") ?? "acme";
  }

  private key(label: string): string {
    const keyed = label !== label.toLowerCase();
    const key = blockKeyOf(label.charCodeAt(0) - 32, keyed);
    this.labels.set(key, label);
    return key;
  }

  private task(name: string): TaskName {
    const [label = "", offset = "0"] = name.split(".");
    return { key: this.key(label), offset: Number(offset) };
  }

  private token(text: string | undefined): number {
    if (text === undefined || text === "none") return 0;
    return this.tokens[Number(text.slice(1)) - 1] ?? 1;
  }

  private toOp(row: Row): Op {
    const { verb, names, options } = row;
    const tenant = this.tenant(row);
    const queue = options.get("q") ?? "mail";
    const number = (name: string, otherwise: number) => Number(options.get(name) ?? otherwise);
    const ids = names.map((name) => this.task(name));
    const worker = options.get("worker") ?? "w";
    switch (verb) {
      case "create":
        return this.createOp(row, tenant, queue);
      case "claim": {
        const queues = queue === "*" ? null : queue.split(",");
        const bytesMax = number("bytes", 3_500_000);
        const claim = { count: number("count", 1), leaseMs: number("lease", leaseMs), bytesMax };
        const usesDefaultLease = options.get("lease") === undefined;
        const leavesSuspects = options.get("suspects") === "leave";
        return {
          kind: "claim",
          tenant,
          queues,
          worker,
          ...claim,
          usesDefaultLease,
          leavesSuspects,
        };
      }
      case "cancel":
        return { kind: "cancel", tenant, ...(ids[0] as TaskName) };
      case "expire":
        return { kind: "expire", limit: number("limit", 1000) };
      case "retry":
      case "purge": {
        const states = statesOf(options.get("states") ?? (verb === "retry" ? "failed" : undefined));
        const failureReason = ["", ...failureReasons].indexOf(options.get("reason") ?? "");
        return { kind: verb, tenant, queue, ids, states, failureReason };
      }
      case "pause":
      case "resume":
        return { kind: "pause", tenant, queue, paused: verb === "pause" };
      case "close":
      case "open": {
        const name = queue === "*" ? "" : queue;
        return { kind: "closeQueue", tenant, queue: name, closed: verb === "close" };
      }
      case "setQueue": {
        const settings = rulesOf(options);
        const isNone = Object.keys(settings).length === 0;
        return { kind: "setQueue", tenant, queue, settings: isNone ? null : settings };
      }
      case "setLimit":
        return { kind: verb, tenant, name: names[0] as string, settings: limitOf(options) };
      case "raiseTokens":
        return { kind: "raiseTokens" };
      case "configure":
        return { kind: "configure", settings: settingsOf(options) };
      default: {
        const ms = number("ms", verb === "nack" ? -1 : 0);
        const token = this.token(options.get("token"));
        const result = options.get("result") ?? null;
        const error = options.get("error") ?? "";
        const op = verb as SettleOp;
        const items: SettleItem[] = ids.map((id) => ({ ...id, op, token, ms, result, error }));
        return { kind: "settle", tenant, worker, items };
      }
    }
  }

  private createOp(row: Row, tenant: string, queue: string): Op {
    const { options } = row;
    const number = (name: string, otherwise: number) => Number(options.get(name) ?? otherwise);
    const runAt = options.get("runAt");
    const task = {
      payload: options.get("payload") ?? "{}",
      max: number("max", 5),
      delayMs: number("delay", 0),
      runAtMs: runAt === undefined ? 0 : epochMs + Number(runAt),
    };
    const labels = row.names.filter((name) => name !== "repeatable");
    const tasks = Array.from({ length: number("n", labels.length) }, () => task);
    const key = labels.map((label) => this.key(label)).join("");
    const origin = labels.length < row.names.length && { isRepeatable: true };
    const priority = number("prio", 0);
    const taskKey = options.get("key");
    const rules = { ...rulesOf(options), ...(taskKey && { fairnessKey: taskKey }) };
    return { kind: "create", tenant, queue, priority, key, tasks, rules, ...origin };
  }

  private tokenName(token: number): string {
    const at = this.tokens.indexOf(token);
    return `T${at < 0 ? this.tokens.push(token) : at + 1}`;
  }

  private nameOf(task: TaskName): string {
    const label = this.labels.get(task.key) ?? "?";
    return label === label.toLowerCase() ? `${label}.${task.offset}` : label;
  }

  private format(outcome: Outcome, row: Row): string {
    switch (outcome.kind) {
      case "scheduled":
        return outcome.code === 0 ? "ok" : codeName(outcome.code);
      case "created": {
        const names = outcome.codes.map((code) => (code === 0 ? "ok" : codeName(code)));
        if (new Set(names).size > 1) return names.join(", ");
        if (names[0] !== "ok") return names[0] as string;
        const times = outcome.runAt?.map((time) => (time === 0 ? "now" : time - epochMs));
        return times ? `ok at ${times.join(" ")}` : "ok";
      }
      case "claimed": {
        const [first] = outcome.grants;
        if (!first) return "none";
        const grants = outcome.grants.map((grant) => `${this.nameOf(grant)}#${grant.attempt}`);
        const until = first.until - epochMs;
        return `${grants.join(" ")} ${this.tokenName(first.token)} until ${until}`;
      }
      case "settled":
        return outcome.items
          .map(({ code, time, ending }) => settled(row.verb, code, time, ending))
          .join(", ");
      case "canceled": {
        if (outcome.code !== 0) return codeName(outcome.code);
        return outcome.token === 0 ? "ok" : `ok ${this.tokenName(outcome.token)} ${outcome.worker}`;
      }
      case "expired":
        return outcome.more ? `${outcome.count} and more` : `${outcome.count}`;
      case "retried": {
        const skipped = outcome.skipped.map(({ state }) => stateNames[state]).join(" ");
        return skipped === "" ? `${outcome.count}` : `${outcome.count}, not ${skipped}`;
      }
      case "changed":
      case "purged":
        return `${outcome.count}`;
      case "queueClosed":
        return "set";
      case "limitSet":
      case "queueSet":
        return outcome.code === 0 ? "set" : codeName(outcome.code);
      case "paused":
        return outcome.paused ? "paused" : "open";
      default:
        return outcome.kind;
    }
  }

  private show(name: TaskName): string {
    const task = this.engine.find(name);
    if (!task) return "gone";
    const { block, offset } = task;
    const state = block.get(col.STATE, offset);
    const words = [stateNames[state], `attempts=${block.get(col.ATTEMPTS, offset)}`];
    const reason = failureReasonOf(block, offset);
    if (reason !== null) words.splice(1, 0, reason);
    const due = this.engine.state.wall.queueTimeOfDue(block.get(col.DUE, offset));
    if (due > 0) words.push(`due=${due - epochMs}`);
    if (block.workerOf(offset) !== "") words.push(`worker=${block.workerOf(offset)}`);
    const trace = this.engine.trace(block, offset);
    if (trace) words.push(trace.op);
    if (trace?.result != null) words.push(`result=${trace.result}`);
    if (trace?.error) words.push(`error=${trace.error}`);
    return words.join(" ");
  }
}

/** Returns the options that are queue settings. */
function rulesOf(options: ReadonlyMap<string, string>): QueueSettings {
  const given = queueSettingFields.flatMap(({ name, form: type }) => {
    const text = options.get(name);
    return text === undefined ? [] : [[name, type === "number" ? Number(text) : text] as const];
  });
  const limits = options.get("limits")?.split(",");
  return { ...Object.fromEntries(given), ...(limits && { limits }) };
}

function limitOf(options: ReadonlyMap<string, string>): LimitSettings {
  const [all, perKey] = [options.get("concurrency"), options.get("keyConcurrency")];
  return {
    ...(all && { concurrency: Number(all) }),
    ...(perKey && { perKey: { concurrency: Number(perKey) } }),
  };
}

function settled(op: string, code: number, time: number, ending: number): string {
  if (code !== 0) return codeName(code);
  if (ending === 1) return "failed";
  if (op === "nack" || op === "postpone" || (op === "abandon" && time > 0)) return `delay ${time}`;
  if (op === "heartbeat") return `until ${time - epochMs}`;
  return time === 0 ? "ok" : `ok ${time - epochMs}`;
}

function codeName(code: number): string {
  if (code === taskExists) return "exists";
  const codes = Object.keys(errorCodes) as ErrorCode[];
  return codes.find((name) => errorCodes[name].number === code) ?? `code ${code}`;
}

function statesOf(text = "delayed,waiting,ready,leased,completed,failed,canceled,expired"): number {
  return text.split(",").reduce((bits, name) => bits | (1 << stateNames.indexOf(name)), 0);
}

function settingsOf(options: ReadonlyMap<string, string>): Settings {
  const number = (name: string, otherwise: number) => Number(options.get(name) ?? otherwise);
  const backoff = options.get("backoff") as BackoffPolicy | undefined;
  return {
    backoffPolicy: backoffPolicies.find((name) => name === backoff) ?? "exp_full_jitter",
    backoffBaseMs: number("base", defaultSettings.backoffBaseMs),
    backoffMaxMs: number("cap", defaultSettings.backoffMaxMs),
    doneRetentionMs: number("done", defaultSettings.doneRetentionMs),
    failedRetentionMs: number("failed", defaultSettings.failedRetentionMs),
  };
}
