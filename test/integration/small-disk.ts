/** A file system of 336 MiB in memory, of which a node keeps 256 MiB as its reserve. Only root can mount it. */
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { rm, statfs } from "node:fs/promises";
import { MiB } from "../../src/common/base/constants/index.ts";
import { type Env, makeDirectory } from "./process.ts";

export class SmallDisk {
  readonly path: string;
  readonly isMounted: boolean;

  constructor(path: string) {
    this.path = path;
    mkdirSync(path);
    const options = ["-t", "tmpfs", "-o", "size=336m", "none", path];
    this.isMounted = process.getuid?.() === 0 && spawnSync("mount", options).status === 0;
  }

  unmount(): void {
    if (this.isMounted) spawnSync("umount", ["-l", this.path]);
  }

  /**
   * Leaves `freeMiB` free, with a file of its own. Another process fills the disk: a test that blocked its own
   * event loop meanwhile would count that time as a stall of the cluster.
   */
  async leave(freeMiB: number): Promise<void> {
    await rm(`${this.path}/ballast`, { force: true });
    await this.leaveAtMost(freeMiB);
  }

  /** Fills the disk further if more than `freeMiB` is free. Never frees space. */
  async leaveAtMost(freeMiB: number): Promise<void> {
    const target = [`of=${this.path}/ballast`, "oflag=append", "conv=notrunc"];
    const { bavail, bsize } = await statfs(this.path);
    const bytes = bavail * bsize - freeMiB * MiB;
    if (bytes <= 0) return;
    const args = ["if=/dev/zero", ...target, "bs=1M", "iflag=count_bytes", `count=${bytes}`];
    // dd fails if the node has written meanwhile: then the disk is as full as it gets.
    await once(spawn("dd", args, { stdio: "ignore" }), "close");
  }
}

/** A small disk for each node of a three-node cluster. */
export class NodeDisks {
  private readonly directory = makeDirectory();
  private readonly disks = new Map(
    ["n1", "n2", "n3"].map((id) => [id, new SmallDisk(`${this.directory.path}/${id}`)]),
  );

  get areMounted(): boolean {
    return [...this.disks.values()].every((disk) => disk.isMounted);
  }

  of(node: string): SmallDisk {
    const disk = this.disks.get(node);
    if (!disk) throw new Error(`no disk for ${node}`);
    return disk;
  }

  /** Puts a node's data on its disk: `envOf` of a cluster. */
  readonly envOf = (node: string): Env => ({
    QUORUMQ_STORAGE_PATH: `${this.of(node).path}/data`,
  });

  remove(): void {
    for (const disk of this.disks.values()) disk.unmount();
    this.directory.remove();
  }
}
