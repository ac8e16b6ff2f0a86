/** A million hostile requests and frames to three nodes: the long form of ../fuzz.test.ts. */
process.env["FUZZ"] ??= "1000000";
process.env["NODES"] ??= "3";
process.env["SEED"] ??= String(Math.floor(Math.random() * 2 ** 31));
await import("../fuzz.test.ts");
