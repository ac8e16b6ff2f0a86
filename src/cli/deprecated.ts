/**
 * The former names of commands, flags and variables. Each keeps its meaning, is hidden from help and
 * completion, and prints a warning that names its replacement.
 */
import { type Command, Option } from "commander";
import { constants } from "../base/constants/index.ts";
import { type LimitFlags, runLimitKey } from "./commands/limit.ts";
import { type CloseFlags, runQueueClose, runQueueOpen } from "./commands/queue-close.ts";
import { type CreateFlags, runWorkflowCreate } from "./commands/workflow.ts";
import { cliExitCodes, dataError, usageError } from "./exit-codes.ts";
import { parseChoice, parseQueue, parseSeconds } from "./flags.ts";
import { jsonBytes } from "./inputs.ts";
import { addRuleOptions } from "./register/limits.ts";
import type { Registry } from "./registry.ts";
import type { CliSession } from "./session.ts";
import type { Terminal } from "./terminal.ts";

/** Maps the former words of a command to the current ones. */
const renamedCommands: ReadonlyMap<string, string> = new Map([
  ["queue show", "queue get"],
  ["limit show", "limit get"],
  ["schedule show", "schedule get"],
  ["workflow show", "workflow get"],
  ["profile show", "profile get"],
  ["profile remove", "profile delete"],
  ["elections show", "election get"],
  ["elections", "election"],
  ["groups show", "group get"],
  ["groups", "group"],
]);

/** The former flags in Commander's syntax, the current flag, and a remark for the warning. */
type RenamedFlag = readonly [former: string, current: string, remark?: string];

const taskDefaults: readonly RenamedFlag[] = [
  ["--backoff <policy>", "--backoff-policy"],
  ["--backoff-base <seconds>", "--backoff-seconds"],
  ["--keep-done <seconds>", "--done-retention"],
  ["--keep-dead <seconds>", "--dead-retention"],
];
const scheduleRule: readonly RenamedFlag[] = [
  ["--at <time...>", "--times"],
  ["--start <time>", "--start-at"],
  ["--end <time>", "--end-at"],
];
const taskLookup: readonly RenamedFlag[] = [["-k, --key <text>", "--idempotency-key"]];
const keyRemark =
  "it is the idempotency key, so all creates with one value return the same task; for a customer or an account, use --fairness-key";

const renamedFlags: Readonly<Record<string, readonly RenamedFlag[]>> = {
  enqueue: [
    ["-k, --key <text>", "--idempotency-key", keyRemark],
    ["--for <key>", "--fairness-key"],
    ["--once <name>", "--idempotency-key-prefix"],
    ["--tag <text>", "--tags"],
    ["--workflow <key>", "--workflow-id"],
    ["--step <name>", "--workflow-task"],
    ...taskDefaults,
  ],
  "task get": taskLookup,
  "task log": taskLookup,
  "task result": taskLookup,
  "queue pause": [["--for <seconds>", "--duration"]],
  "queue set": [
    ["--limit <name...>", "--limits"],
    ["--key-weight <key=n...>", "--key-weights"],
    ["--breaker <n>", "--breaker-failures"],
    ["--key-breaker <n>", "--key-breaker-failures"],
    ["--breaker-rest <seconds>", "--breaker-seconds"],
    ["--webhook-end <end...>", "--webhook-states"],
    ["--dead-letters <queue>", "--dead-letter-queue"],
    ...taskDefaults,
  ],
  "schedule set": scheduleRule,
  "schedule preview": scheduleRule,
  "workflow create": [
    ["-k, --key <key>", "--id"],
    ["--keep <seconds>", "--retention"],
  ],
  bench: [["--seconds <n>", "--duration"]],
};

function warn(terminal: Terminal, former: string, advice: string): void {
  terminal.note(`quorumq: warning: ${former} is deprecated; ${advice}`);
}

/**
 * Adds the former names to a program that has all its commands.
 * @returns the arguments, with the words of a renamed command replaced
 */
export function acceptDeprecated(
  registry: Registry,
  terminal: Terminal,
  argv: readonly string[],
): readonly string[] {
  const { program } = registry;
  addAddresses(program, terminal);
  for (const [path, flags] of Object.entries(renamedFlags)) {
    for (const flag of flags) addRenamedFlag(commandAt(program, path), flag, terminal);
  }
  addDrain(registry);
  addLimitKey(registry);
  addUnique(registry);
  addWorkflowFile(registry);
  return renameCommand(program, terminal, argv);
}

function commandAt(program: Command, path: string): Command {
  return path.split(" ").reduce((parent, name) => {
    const command = parent.commands.find((one) => one.name() === name);
    if (command === undefined) throw new Error(`no command ${path}`);
    return command;
  }, program);
}

function renameCommand(program: Command, terminal: Terminal, argv: readonly string[]): string[] {
  // Global flags may precede or separate the words of a command.
  const positions: number[] = [];
  for (let i = 0; i < argv.length && positions.length < 2; i++) {
    const word = argv[i] ?? "";
    if (program.options.some(({ long, required }) => required && long === word)) i++;
    else if (!word.startsWith("-") && word !== "help") positions.push(i);
  }
  const words = positions.map((i) => argv[i]);
  const former = [words.join(" "), words[0] ?? ""].find((text) => renamedCommands.has(text)) ?? "";
  const current = renamedCommands.get(former);
  if (current === undefined) return [...argv];
  warn(terminal, `"${former}"`, `use "${current}"`);
  return argv.map((word, i) => current.split(" ")[positions.indexOf(i)] ?? word);
}

function addRenamedFlag(
  command: Command,
  [flags, name, remark]: RenamedFlag,
  terminal: Terminal,
): void {
  const current = command.options.find(({ long }) => long === name);
  if (current === undefined) throw new Error(`${command.name()} has no flag ${name}`);
  const former = new Option(flags).hideHelp();
  if (current.parseArg !== undefined) former.argParser(current.parseArg);
  command.addOption(former).hook("preAction", () => {
    const value: unknown = command.getOptionValue(former.attributeName());
    if (value === undefined) return;
    if (command.getOptionValue(current.attributeName()) !== undefined) {
      throw usageError(`${former.long}: cannot be used with ${name}, which replaces it`);
    }
    warn(terminal, former.long ?? flags, `use ${name}${remark ? ` (${remark})` : ""}`);
    command.setOptionValue(current.attributeName(), value);
  });
}

/** `--http`, `--grpc` and their variables, which `--url` and QUORUMQ_URL replace. */
function addAddresses(program: Command, terminal: Terminal): void {
  const { env } = terminal;
  program.addOption(new Option("--http <url>").hideHelp());
  program.addOption(new Option("--grpc <address>").hideHelp());
  program.hook("preAction", (_, command) => {
    const { url, http, grpc } = program.opts<{ url?: string; http?: string; grpc?: string }>();
    if (url !== undefined && http !== undefined) {
      throw usageError("--http: cannot be used with --url, which replaces it");
    }
    if (http !== undefined) warn(terminal, "--http", "use --url");
    if (grpc !== undefined) warn(terminal, "--grpc", "use --url, from which gRPC is discovered");
    // A profile stores only flags.
    if (url !== undefined || command.parent?.name() === "profile") return;
    const { QUORUMQ_URL: envUrl, QUORUMQ_HTTP: envHttp, QUORUMQ_GRPC: envGrpc } = env;
    if (http === undefined && envHttp && envHttp !== envUrl) {
      if (envUrl) throw usageError("QUORUMQ_HTTP: differs from QUORUMQ_URL, which replaces it");
      warn(terminal, "QUORUMQ_HTTP", "use QUORUMQ_URL");
      program.setOptionValue("http", envHttp);
    }
    if (grpc === undefined && envGrpc) {
      warn(terminal, "QUORUMQ_GRPC", "use QUORUMQ_URL, from which gRPC is discovered");
      program.setOptionValue("grpc", envGrpc);
    }
  });
}

function addDrain({ program, act }: Registry): void {
  program
    .command("drain [queue]", { hidden: true })
    .description('deprecated; use "queue close" or "queue open"')
    .option("-a, --all")
    .option("-w, --wait <seconds>")
    .option("--undo")
    .action(
      act<CloseFlags & { readonly undo?: boolean }>((session, args, flags) => {
        const isUndo = flags.undo === true;
        const [former, current] = isUndo ? ["drain --undo", "open"] : ["drain", "close"];
        warn(session.terminal, `"${former}"`, `use "queue ${current}"`);
        return (isUndo ? runQueueOpen : runQueueClose)(session, args, flags);
      }),
    );
}

function addLimitKey({ program, act }: Registry): void {
  addRuleOptions(commandAt(program, "limit").command("key <name> <key>", { hidden: true }))
    .description('deprecated; use "limit get-key" or "limit set-key"')
    .option("--for <seconds>")
    .action(
      act<LimitFlags & { readonly for?: string }>((session, args, flags) => {
        const hasRule =
          (flags.concurrency ?? flags.rate ?? flags.period ?? flags.burst) !== undefined;
        const verb = hasRule ? "set-key" : "get-key";
        const rest = flags.for ? " with --duration" : "";
        warn(session.terminal, '"limit key"', `use "limit ${verb}"${rest}`);
        const current = flags.for ? { ...flags, duration: flags.for } : flags;
        return runLimitKey(session, verb, args, current);
      }),
    );
}

/** In the file of `workflow create`, a task's `key` is its `fairnessKey`. */
function addWorkflowFile({ program, act }: Registry): void {
  commandAt(program, "workflow create").action(
    act<CreateFlags>((session, args, flags) => {
      let hasWarned = false;
      return runWorkflowCreate(session, args, flags, ({ key, ...task }) => {
        if (key === undefined) return task;
        if ("fairnessKey" in task) throw dataError("key: cannot be used with fairnessKey");
        if (!hasWarned) warn(session.terminal, "a task's key", "use fairnessKey");
        hasWarned = true;
        return { ...task, fairnessKey: key };
      });
    }),
  );
}

interface UniqueFlags {
  readonly for?: string;
  readonly within?: string;
  readonly onRepeat?: string;
  readonly delay?: string;
  readonly latest?: string;
}

function addUnique({ program, act }: Registry): void {
  program
    .command("unique <queue> <key> [payload]", { hidden: true })
    .description('deprecated; use "enqueue --unique-key"')
    .option("--for <choice>")
    .option("--within <seconds>")
    .option("--on-repeat <choice>")
    .option("--delay <seconds>")
    .option("--latest <seconds>")
    .action(act<UniqueFlags>(runUnique));
}

const uniqueForValues = { waiting: "waiting", unended: "unfinished" } as const;
const onRepeatValues = {
  first: "keep",
  replace: "replace",
  postpone: "postpone",
  refuse: "reject",
} as const;

async function runUnique(
  session: CliSession,
  [queue = "", uniqueKey = "", payload = "{}"]: readonly string[],
  flags: UniqueFlags,
): Promise<number> {
  warn(session.terminal, '"unique"', 'use "enqueue --unique-key"');
  const range = { min: 0.001, max: constants.delaySecondsMax };
  const choose = <T>(flag: string, text: string | undefined, values: Record<string, T>) =>
    text === undefined ? undefined : values[parseChoice(flag, text, Object.keys(values))];
  const options = {
    uniqueKey,
    uniqueFor: choose("--for", flags.for, uniqueForValues),
    onDuplicate: choose("--on-repeat", flags.onRepeat, onRepeatValues),
    uniqueSeconds: parseSeconds("--within", flags.within, range),
    delaySeconds: parseSeconds("--delay", flags.delay, range),
    maxDelaySeconds: parseSeconds("--latest", flags.latest, range),
  };
  const bytes = jsonBytes(Buffer.from(payload), "payload");
  const { tasks } = await session.client();
  const created = await tasks.enqueue(parseQueue(queue), bytes, options);
  const outcome = created.outcome === "kept" ? "first" : created.outcome;
  const { id, duplicate } = created;
  const task = session.output.isJson ? await tasks.get(id) : {};
  session.output.print({ ...task, outcome, duplicate }, () => [`${outcome} ${id}`]);
  return cliExitCodes.ok;
}
