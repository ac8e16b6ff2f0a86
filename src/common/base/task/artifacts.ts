/**
 * codeQ's artifacts: files that a worker lists along with its result. Both are wrapped in one JSON
 * document, `{"$artifacts:<bytes>":[…],"$result":…}`, so code that stores results need not know
 * about artifacts.
 */
const prefix = '{"$artifacts:';
const headerPattern = /^\{"\$artifacts:(\d{1,8})":/u;
const separator = ',"$result":';

/** Wraps a JSON result (or null) together with a JSON array of artifacts. */
export function withArtifacts(artifacts: string, result: Uint8Array | null): Buffer {
  const list = Buffer.from(artifacts);
  const end = Buffer.from("}");
  const head = Buffer.from(`${prefix}${list.length}":`);
  return Buffer.concat([head, list, Buffer.from(separator), result ?? Buffer.from("null"), end]);
}

export interface ResultParts {
  /** A JSON array, or "" if there are none. */
  readonly artifacts: string;
  readonly result: Buffer | null;
}

export function splitResult(bytes: Buffer | null): ResultParts {
  const isWrapped = bytes !== null && bytes.length > prefix.length && bytes[2] === 36;
  const [head, size] = (isWrapped && headerPattern.exec(bytes.toString("latin1", 0, 32))) || [];
  if (bytes === null || head === undefined) return { artifacts: "", result: bytes };
  const to = head.length + Number(size);
  const result = bytes.subarray(to + separator.length, -1);
  if (bytes.toString("latin1", to, to + separator.length) !== separator) {
    return { artifacts: "", result: bytes };
  }
  const isNone = result.length === 4 && result.toString("latin1") === "null";
  return { artifacts: bytes.toString("utf8", head.length, to), result: isNone ? null : result };
}
