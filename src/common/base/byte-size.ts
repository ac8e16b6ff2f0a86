/** Human-readable sizes. */

/** 512 B, 1.5 GB, 120 GB, in decimal units. */
export function formatBytes(value: number): string {
  const names = ["B", "kB", "MB", "GB", "TB", "PB"];
  const i = Math.min(names.length - 1, Math.floor(Math.log10(Math.max(1, value)) / 3));
  const short = value / 1_000 ** i;
  return `${short < 10 ? Number(short.toFixed(1)) : Math.round(short)} ${names[i]}`;
}
