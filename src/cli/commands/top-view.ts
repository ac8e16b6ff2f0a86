/** The screen of `quorumq top`. */
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";
import { queueColumns, queueRow } from "./queue-view.ts";
import { type NodeLoad, type TopSample, topOperations } from "./top-sampler.ts";

const nodeColumns = [
  "NODE",
  "LEADS",
  "CREATE/S",
  "CLAIM/S",
  "SETTLE/S",
  "CREATE P50/P99",
  "SETTLE P50/P99",
  "SYNC P99",
  "CPU",
  "MEMORY",
  "LOOP P99",
  "STREAMS",
  "WAITING",
];

/** @param rows - the number of queues to show */
export function viewLines(session: CliSession, view: TopSample, rows: number): readonly string[] {
  const { output, terminal } = session;
  const total = (op: (typeof topOperations)[number]): number =>
    view.nodes.reduce((sum, { perSecond }) => sum + (perSecond[op] || 0), 0);
  const rates = topOperations.map((op) => `${op} ${Math.round(total(op))}/s`).join("  ");
  const shown = view.queues.slice(0, rows);
  const more = view.queues.length - shown.length;
  return [
    `${terminal.style("bold", "quorumq top")}  ${view.at}  ${rates}`,
    "",
    output.table(nodeColumns, view.nodes.map(nodeRow)),
    "",
    ...(shown.length > 0 ? [output.table(queueColumns, shown.map(queueRow))] : ["no queues"]),
    ...(more > 0 ? [terminal.style("dim", `${more} more queues`)] : []),
    ...(view.note === undefined ? [] : [terminal.style("dim", view.note)]),
  ];
}

function nodeRow(node: NodeLoad): readonly Cell[] {
  const { perSecond, p50Ms, p99Ms } = node;
  return [
    node.isReachable ? node.id : `${node.id} (unreachable)`,
    node.shardsLed,
    ...topOperations.map((op) => whole(perSecond[op])),
    `${ms(p50Ms.create)}/${ms(p99Ms.create)}`,
    `${ms(p50Ms.settle)}/${ms(p99Ms.settle)}`,
    ms(node.syncP99Ms),
    Number.isNaN(node.cpuPercent) ? "-" : `${Math.round(node.cpuPercent)} %`,
    Number.isNaN(node.residentBytes) ? "-" : `${Math.round(node.residentBytes / 2 ** 20)} MiB`,
    ms(node.loopDelayP99Ms),
    whole(node.streams),
    whole(node.waitingClaims),
  ];
}

function whole(value: number): string {
  return Number.isNaN(value) ? "-" : String(Math.round(value));
}

function ms(value: number): string {
  if (Number.isNaN(value)) return "-";
  return value >= 10 ? `${Math.round(value)} ms` : `${Number(value.toPrecision(2))} ms`;
}
