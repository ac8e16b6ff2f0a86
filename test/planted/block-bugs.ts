/** Bugs in the blocks that keyed tasks share, and in the rows that lead from ids to them. */
import type { Planted } from "./planted.ts";

export const blockBugs: readonly Planted[] = [
  {
    id: "OB1",
    what: "a restart or a snapshot closes the open blocks of one replica",
    file: "src/engine/shard/checkpoint.ts",
    find: "  state.openBlocks.decode(input);\n",
    put: "  state.openBlocks.decode(input);\n  state.openBlocks.closeAll();\n",
  },
  {
    id: "OB2",
    what: "a stored row that has grown is taken for new, so that its delete is lost",
    file: "src/engine/queue/state/overlay.ts",
    find: "new GrowingRow(read(key), isNewRow(before))",
    put: "new GrowingRow(read(key), true)",
    world: "node",
  },
  {
    id: "OB3",
    what: "the id row of a task outlives it, if its block has been stored",
    file: "src/engine/queue/transition.ts",
    find: "if (block.ids !== null) state.ids.remove(block, offset);",
    put: "if (block.ids !== null && !block.saved) state.ids.remove(block, offset);",
    world: "node",
  },
  {
    id: "OB4",
    what: "tasks join a ready row that is not the last of its list, and overtake others",
    file: "src/engine/queue/state/state.ts",
    find: "if (open && !isResumedSeq(seq)) open.lastSeq = open.key === block.key ? seq : 0;",
    put: "if (open?.key === block.key && !isResumedSeq(seq)) open.lastSeq = seq;",
    world: "node",
  },
  {
    id: "OB5",
    what: "a block that is read from the store forgets that it must erase its removed tasks",
    file: "src/engine/queue/state/block-codec.ts",
    find: "  block.eraseAt = eraseAt;\n",
    put: "",
    world: "node",
  },
  {
    id: "OB6",
    what: "the erasure of a removed task also erases the results of its neighbors",
    file: "src/engine/queue/commands/update.ts",
    find: "withOnlyItems(before, indexes)",
    put: "withOnlyItems(before, new Set([...indexes].map((index) => index + 1)))",
    world: "spec",
  },
];
