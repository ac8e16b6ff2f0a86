/** Commands about elections and ownership groups. */
import type { ElectFlags } from "../commands/elect.ts";
import { runElection, runElections } from "../commands/elections.ts";
import { runGroup, runGroups, runResources } from "../commands/groups.ts";
import type { Registry } from "../registry.ts";

export function registerElections({ program, act }: Registry): void {
  program
    .command("elect")
    .description("run a command only while this process is the elected leader")
    .argument("<name>", "election name: 1 to 128 letters, digits and ._:-")
    .option("-e, --exec <command>", "command to run with /bin/sh")
    .option("--ttl <duration>", "lease duration, and so the failover time, 1s..1h (default: 5s)")
    .option("--value <text>", "value to publish while elected, such as an address")
    .option("--grace <duration>", "time between SIGTERM and SIGKILL (default: 5s)")
    .option("--keep-secrets", "pass QUORUMQ_TOKEN and other secrets to the command")
    .addHelpText("after", electExamples)
    .action(
      act<ElectFlags>(async (session, [name = ""], flags) => {
        const { runElect } = await import("../commands/elect.ts");
        return runElect(session, name, flags);
      }),
    );
  const elections = program
    .command("election")
    .description("inspect elections and depose leaders")
    .addHelpText("after", listExamples);
  elections
    .command("list", { isDefault: true })
    .description("print all elections with holder, fencing token and candidates")
    .action(act((session) => runElections(session)));
  for (const [verb, description] of [
    ["get", "print one election"],
    ["depose", "end the holder's term; another candidate is elected (admin)"],
    ["retry", "deliver failed notifications to the holder again (admin)"],
  ] as const) {
    elections
      .command(`${verb} <name>`)
      .description(description)
      .action(act((session, [name = ""]) => runElection(session, verb, name)));
  }
}

export function registerGroups({ program, act }: Registry): void {
  const groups = program
    .command("group")
    .description("inspect ownership groups and change their resources")
    .addHelpText("after", groupExamples);
  groups
    .command("list", { isDefault: true })
    .description("print all groups with the number of their members and resources")
    .action(act((session) => runGroups(session)));
  groups
    .command("get <group>")
    .description("print the members and the owner of each resource")
    .action(act((session, [name = ""]) => runGroup(session, name)));
  for (const [action, description] of [
    ["add", "add resources, which are then assigned to members"],
    ["remove", "remove resources once their owners have finished"],
    ["pause", "leave resources unassigned until they are resumed"],
    ["resume", "assign paused resources again"],
  ] as const) {
    groups
      .command(`${action} <group> <resource...>`)
      .description(`${description} (admin)`)
      .action(act((session, args) => runResources(session, action, args)));
  }
}

const groupExamples = `
Examples:
  quorumq group add outbox part-0 part-1 part-2
  quorumq group get outbox
  quorumq group pause outbox part-1`;

const electExamples = `
Waits until it is elected, then runs the command. When the command exits, so does quorumq, with its code,
and another candidate is elected at once. A command whose term ends is stopped before another candidate can
be elected: SIGTERM first, then SIGKILL, also if this process is killed or suspended. The command has
QUORUMQ_ELECTION and QUORUMQ_FENCING_TOKEN in its environment.

Examples:
  quorumq elect reports --exec './make-reports.sh'
  quorumq elect gateway --value "$(hostname):8000" --exec 'exec ./gateway'`;

const listExamples = `
Examples:
  quorumq election list
  quorumq election get reports
  quorumq election depose reports`;
