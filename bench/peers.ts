/**
 * `npm -C bench run peers`: runs the standard workload on QuorumQ and its peer systems in three
 * interleaved rounds, and prints the medians and their ratios (bench/README.md explains each mode).
 * With `--nodes 3`, every system is a cluster. A peer that is not installed is skipped with a
 * message.
 *
 * Exits with code 1 if a system has no valid run. A missed target is reported but is not an error.
 */
import { drawLatest } from "./chart/draw-latest.ts";
import { buildLoad } from "./load-build.ts";
import { describeMachine } from "./measure/machine.ts";
import type { Measurement } from "./measurement.ts";
import { type BenchOptions, parseOptions } from "./options.ts";
import { bullmq } from "./peers/bullmq.ts";
import { Comparison, formatResult, type Summary } from "./peers/comparison.ts";
import { nats } from "./peers/nats.ts";
import { type Peer, PeerMissingError, type PeerVariant } from "./peers/peer.ts";
import { rabbitmq } from "./peers/rabbitmq.ts";
import { periodOf } from "./plans.ts";
import { formatMachine, formatMeasurement, writeResults } from "./report.ts";
import { cycle } from "./scenarios/cycle.ts";
import { type BenchContext, durabilityText } from "./scenarios/scenario.ts";

const rounds = 3;
const peers: readonly Peer[] = [nats, rabbitmq, bullmq];
const own = "quorumq";

async function runComparison(options: BenchOptions): Promise<void> {
  buildLoad();
  const machine = describeMachine(options.folder);
  console.log(formatMachine(machine));
  const context: BenchContext = { options, machine };
  const { versions, variants } = findInstalledPeers(options);
  const comparison = new Comparison();
  const add = (name: string, measurement: Measurement) => {
    comparison.add(name, measurement);
    for (const line of formatMeasurement(measurement)) console.log(line);
  };
  for (let round = 0; round < rounds; round++) {
    for await (const ours of cycle(context)) add(own, ours);
    for (const { name, measure } of variants) add(name, await measure());
  }
  const durability = durabilityText(context);
  const ours = comparison.standing({ name: own, title: "QuorumQ", durability });
  const standings = [ours, ...variants.map((variant) => comparison.standing(variant, own))];
  console.log(`medians of ${rounds} rounds:`);
  for (const standing of standings) console.log(formatResult(standing));
  if (standings.some(({ median }) => median === null)) process.exitCode = 1;
  const { nodes, isQuick } = options;
  const summary: Summary = { scenario: "medians", nodes, isQuick, versions, standings };
  console.log(
    `saved to ${writeResults(options.name, machine, [summary, ...comparison.measurements])}`,
  );
  for (const line of await drawLatest()) console.log(line);
}

/** Returns the versions and variants of the installed peers that support this number of nodes. */
function findInstalledPeers({ folder, nodes, isQuick }: BenchOptions) {
  const variants: PeerVariant[] = [];
  const versions: string[] = [];
  for (const peer of peers) {
    const supported = peer.variants({ folder, nodes, period: periodOf(isQuick) });
    if (supported.length === 0) continue;
    try {
      versions.push(peer.version());
      variants.push(...supported);
    } catch (error) {
      if (!(error instanceof PeerMissingError)) throw error;
      console.log(`SKIPPED ${peer.name}: ${error.message} (apt-get install ${peer.debian})`);
    }
  }
  if (variants.length === 0) throw new Error("no peer is installed");
  for (const version of versions) console.log(`comparing with ${version}`);
  return { versions, variants };
}

/** Adds the cluster size to the name of the results file. */
function namedByNodes(options: BenchOptions): BenchOptions {
  const { nodes, name } = options;
  return nodes === 1
    ? options
    : { ...options, name: name.replace(/^peers/u, `peers-${nodes}-nodes`) };
}

const args = process.argv.slice(2);
await runComparison(namedByNodes(parseOptions(["--name", "peers", "--payload", "14", ...args])));
