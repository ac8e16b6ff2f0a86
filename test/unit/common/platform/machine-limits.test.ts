import assert from "node:assert/strict";
import { test } from "node:test";
import { GiB, MiB } from "../../../../src/common/base/constants/index.ts";
import {
  cgroupAnonymousBytes,
  findMemoryCgroup,
  oldGenerationBytes,
} from "../../../../src/common/platform/machine-limits.ts";

const reader = (files: Record<string, string>) => (path: string) => files[path] ?? "";

test("the heap limit excludes the young generation", () => {
  assert.equal(oldGenerationBytes(259 * MiB, ""), 256 * MiB);
  assert.equal(oldGenerationBytes(448 * MiB, "--max-semi-space-size=64"), 256 * MiB);
  const flags = "--max-old-space-size=500 --max_old_space_size=80";
  assert.equal(oldGenerationBytes(128 * MiB, flags), 80 * MiB);
});

test("the lowest limit of a cgroup and its ancestors applies", () => {
  const v2 = reader({
    "/proc/self/cgroup": "0::/pod/node\n",
    "/sys/fs/cgroup/pod/memory.max": `${GiB}\n`,
    "/sys/fs/cgroup/pod/memory.stat": "anon 4096\nanon_thp 0\n",
    "/sys/fs/cgroup/pod/node/memory.max": "max\n",
  });
  const directory = "/sys/fs/cgroup/pod";
  assert.deepEqual(findMemoryCgroup(v2, 8 * GiB), { directory, limitBytes: GiB });
  assert.equal(cgroupAnonymousBytes(v2, directory), 4096);
  assert.equal(findMemoryCgroup(v2, GiB / 2), null);
  const v1Container = reader({
    "/proc/self/cgroup": "5:cpu:/\n4:memory:/docker/abc\n",
    "/sys/fs/cgroup/memory/memory.limit_in_bytes": `${GiB}\n`,
  });
  assert.equal(findMemoryCgroup(v1Container, 8 * GiB)?.limitBytes, GiB);
  assert.equal(findMemoryCgroup(reader({})), null);
});
