/** The cluster page: nodes, shards, leadership transfer and membership. */
import { hasRole, pathOf, send } from "../api.ts";
import { Button, Loading, Meter, PageHead, Panel } from "../parts/basic.tsx";
import { openDialog } from "../parts/dialog.tsx";
import { PlacementPanel } from "../parts/placement.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { bytes, count, plural, span } from "../pure/format.ts";
import type { ClusterNodeJson, RaftGroupJson } from "../pure/types.ts";
import { pollError, refreshSummary, summary } from "../summary.ts";

function transferLeadership(to: string): void {
  openDialog({
    title: `Transfer leadership of all shards to ${to}?`,
    text: "Clients may notice a brief delay.",
    action: "Transfer",
    run: async () => {
      await send("admin/leader/transfer", { to });
      refreshSummary();
      return `${to} is the leader`;
    },
  });
}

function removeNode(id: string): void {
  openDialog({
    title: `Remove ${id} from the cluster?`,
    text: "Its replicas move to the other nodes. Keep it running until it is no longer listed.",
    action: "Remove",
    isDangerous: true,
    run: async () => {
      await send(`admin/members/${pathOf(id)}`, undefined, "DELETE");
      refreshSummary();
      return `${id} is no longer a member`;
    },
  });
}

function addNode(): void {
  openDialog({
    title: "Add a node",
    text: "Start it first, with the members and itself in raft.peers, and without raft.bootstrap.",
    action: "Add",
    fields: (
      <div class="fields">
        <label class="field">
          Name
          <input name="id" required placeholder="n4" />
        </label>
        <label class="field">
          Raft address
          <input name="raft" required placeholder="10.0.0.4:7000" />
        </label>
      </div>
    ),
    run: async (form) => {
      const id = String(form.get("id"));
      await send("admin/members", { id, raft: String(form.get("raft")) });
      refreshSummary();
      return `${id} was added and is catching up`;
    },
  });
}

/** The usage of a node's data volume. */
function Disk({ node }: { readonly node: string }) {
  const disk = summary.value?.disks?.find((one) => one.node === node);
  if (disk === undefined) return <span class="zero">–</span>;
  const { freeBytes, totalBytes } = disk;
  const used = totalBytes - freeBytes;
  return (
    <span class="disk" title={`${bytes(used)} of ${bytes(totalBytes)} used`}>
      <Meter
        label={`Disk of ${node}`}
        value={used}
        max={totalBytes}
        isFull={freeBytes < 0.1 * totalBytes}
      />
      {`${bytes(freeBytes)} free`}
    </span>
  );
}

const nodeColumns: readonly Column<ClusterNodeJson>[] = [
  {
    title: "Node",
    isWide: true,
    sort: ({ id }) => id,
    cell: ({ id, reachable }) => (
      <span class="with-marks">
        <span class="dot" data-kind={reachable ? "well" : "problem"} />
        <span class="strong">{id}</span>
        {!reachable && (
          <span class="mark" data-kind="problem">
            does not respond
          </span>
        )}
      </span>
    ),
  },
  {
    title: "Leads",
    isNumber: true,
    sort: ({ shardsLed }) => shardsLed.length,
    cell: ({ shardsLed }) => (shardsLed.length === 0 ? "–" : plural(shardsLed.length, "shard")),
  },
  {
    title: "Address",
    isExtra: true,
    cell: ({ http }) => (http ? <a href={http}>{http.replace(/^https?:\/\//u, "")}</a> : "–"),
  },
  {
    title: "Last contact",
    isNumber: true,
    isExtra: true,
    cell: ({ lastContactMs: ms, reachable }) => (reachable && ms < 1_000 ? "now" : span(ms)),
  },
  { title: "Disk", cell: ({ id }) => <Disk node={id} /> },
  { title: "Version", isNumber: true, cell: ({ version }) => version },
  {
    title: "",
    cell: ({ id, reachable }) =>
      hasRole("operator") &&
      (summary.value?.nodes.length ?? 0) > 1 && (
        <span class="row-actions">
          {reachable && (
            <Button variant="link" onClick={() => transferLeadership(id)}>
              Make leader
            </Button>
          )}
          <Button variant="link" onClick={() => removeNode(id)}>
            Remove
          </Button>
        </span>
      ),
  },
];

const groupColumns: readonly Column<RaftGroupJson>[] = [
  {
    title: "Shard",
    sort: ({ shard }) => shard,
    cell: ({ shard }) => shard,
  },
  {
    title: "Leader",
    isWide: true,
    sort: ({ leaderId }) => leaderId,
    cell: ({ leaderId }) =>
      leaderId || (
        <span class="mark" data-kind="problem">
          none
        </span>
      ),
  },
  { title: "Voters", cell: ({ voters }) => voters.join(", ") },
  {
    title: "Learners",
    isExtra: true,
    cell: ({ learners }) => learners.join(", ") || "–",
  },
  { title: "Term", isNumber: true, isExtra: true, cell: ({ term }) => count(term) },
  {
    title: "Committed",
    isNumber: true,
    isExtra: true,
    cell: ({ commitIndex }) => count(commitIndex),
  },
  {
    title: "Entries behind",
    isNumber: true,
    cell: ({ followers, lastIndex }) =>
      count(Math.max(0, ...followers.map(({ matchIndex }) => lastIndex - matchIndex))),
  },
];

export function ClusterPage() {
  const current = summary.value;
  const isCluster = current !== null && current.nodes.length > 1;
  return (
    <>
      <PageHead
        title="Cluster"
        about={
          current &&
          `${plural(current.nodes.length, "node")}, ${plural(current.groups.length, "shard")}`
        }
      >
        {hasRole("operator") && isCluster && <Button onClick={addNode}>Add a node</Button>}
      </PageHead>
      {current === null ? (
        <Loading error={pollError.value} />
      ) : (
        <>
          <PlacementPanel />
          <Table label="Nodes" columns={nodeColumns} rows={current.nodes} keyOf={({ id }) => id} />
          {current.groups.length > 0 && (
            <Panel title="Shards" class="bare">
              <Table
                label="Shards"
                columns={groupColumns}
                rows={current.groups}
                keyOf={({ shard }) => String(shard)}
              />
            </Panel>
          )}
        </>
      )}
    </>
  );
}
