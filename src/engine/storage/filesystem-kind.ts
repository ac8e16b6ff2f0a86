/**
 * Classifies filesystems for the data directory. In-memory filesystems lose acknowledged data on a
 * power failure, and network filesystems often do not guarantee fsync and locks.
 */

export type FilesystemKind = "supported" | "unknown" | "unsupported";

interface FilesystemSupport {
  readonly kind: FilesystemKind;
  /** The filesystem's name, or its magic number in hex. */
  readonly name: string;
}

/** f_type of statfs(2), from Linux's magic.h and the manual page. */
const known: ReadonlyMap<number, FilesystemSupport> = new Map([
  [0xef53, { kind: "supported", name: "ext4" }],
  [0x5846_5342, { kind: "supported", name: "xfs" }],
  [0x9123_683e, { kind: "supported", name: "btrfs" }],
  [0x0102_1994, { kind: "unsupported", name: "tmpfs" }],
  [0x8584_58f6, { kind: "unsupported", name: "ramfs" }],
  [0x6969, { kind: "unsupported", name: "nfs" }],
  [0x517b, { kind: "unsupported", name: "smb" }],
  [0xff53_4d42, { kind: "unsupported", name: "cifs" }],
  [0xfe53_4d42, { kind: "unsupported", name: "smb2" }],
  [0x0102_1997, { kind: "unsupported", name: "9p" }],
  [0x00c3_6400, { kind: "unsupported", name: "ceph" }],
]);

/** Classifies a filesystem by its magic number. An unknown one causes only a warning. */
export function filesystemKind(type: number): FilesystemSupport {
  return known.get(type) ?? { kind: "unknown", name: `0x${type.toString(16)}` };
}
