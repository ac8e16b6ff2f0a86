/** Bugs in elections and ownership that let two processes hold the same lease. */
import type { Planted } from "./planted.ts";

const test = "test/sim/leases.test.ts";

export const electionBugs: readonly Planted[] = [
  {
    test,
    id: "E1",
    what: "after a restart with a different clock, earlier leases count as expired",
    file: "src/engine/queue/commands/time-anchor.ts",
    find: "    if (isBreak) anchor.breakMs = state.counters.timeMs;\n",
    put: "",
  },
  {
    test,
    id: "E2",
    what: "a holder times its lease from the response instead of the request",
    file: "src/clients/typescript/coordination/local-lease.ts",
    find: "    this.since = sent;\n",
    put: "    this.since = { ...sent, ...readClocks(this.clock) };\n",
  },
  {
    test,
    id: "E3",
    what: "a holder uses only its monotonic clock, which stops while the machine is suspended",
    file: "src/clients/typescript/coordination/local-lease.ts",
    find: "const wallMs = now.wallMs - this.since.wallMs;",
    put: "const wallMs = monotonicMs;",
  },
  {
    test,
    id: "E4",
    what: "a candidate wins an election that another candidate holds",
    file: "src/server/features/elections/state.ts",
    find: "return Math.max(election.untilMs, heldUntil(state, election.leaseMs));",
    put: "return heldUntil(state, leaseMs);",
  },
  {
    id: "O1",
    what: "a resource goes to its next owner before the current one has released it",
    file: "src/server/features/ownership/owners.ts",
    find: '  if (resource.owner !== "") return !presentMember(group, resource.owner);\n',
    put: '  if (resource.owner !== "") return resource.owner !== resource.next;\n',
  },
  {
    id: "O2",
    what: "a member's resources are reassigned before its lease expires",
    file: "src/server/features/ownership/state.ts",
    find: "return Math.max(untilMs, heldUntil(state, leaseMs));",
    put: "return Math.max(untilMs - leaseMs / 2, heldUntil(state, leaseMs));",
  },
  {
    test,
    id: "O3",
    what: "after a restart with a different clock, earlier member leases count as expired",
    file: "src/server/features/ownership/state.ts",
    find: "return Math.max(untilMs, heldUntil(state, leaseMs));",
    put: "return untilMs;",
    also: [
      {
        file: "src/server/features/ownership/owners.ts",
        find: "const isGiven = next !== undefined && state.counters.timeMs >= heldUntil(state, next.leaseMs);",
        put: "const isGiven = next !== undefined;",
      },
    ],
  },
  {
    test,
    id: "O4",
    what: "a late release, with the token of an earlier term, frees a resource",
    file: "src/server/features/ownership/owners.ts",
    find: "    if (resource?.owner !== command.member || resource.token !== token) {\n",
    put: "    if (resource === undefined || resource.owner === '') {\n",
  },
];
