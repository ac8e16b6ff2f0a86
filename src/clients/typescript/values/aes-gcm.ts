/** Encrypts values with AES-256-GCM. The Python client has the same format (src/docs/features/middleware.md). */
import { createCipheriv, createDecipheriv, createHash, createHmac, randomBytes } from "node:crypto";
import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import { isUint8Array } from "../host.ts";
import { isEnvelope, missingKeyError, type ValueCodec } from "./codec.ts";

export interface AesGcmOptions {
  /** Keys of 32 random bytes, or their base64. The first encrypts, and all decrypt. */
  readonly keys: readonly (Uint8Array | string)[];
}

const optionNames = namesOf<AesGcmOptions>()(["keys"]);
const [keyBytes, nonceBytes, tagBytes] = [32, 12, 16];

/**
 * Returns a codec that encrypts payloads, results, step results and signals.
 * @throws QuorumQError invalid_argument
 * @example createClient(url, { codec: aesGcmCodec({ keys: [process.env.QUEUE_KEY] }) });
 */
export function aesGcmCodec(options: AesGcmOptions): ValueCodec {
  const { keys: given } = checkOptions(options, optionNames);
  checkList("keys", given);
  const keys = given.map(deriveKeys);
  const [current] = keys;
  if (current === undefined) throw invalidArgument("keys: must not be empty");
  return {
    encode(json, { isDeterministic }) {
      const nonce = isDeterministic
        ? hmac(current.nonceKey, json).subarray(0, nonceBytes)
        : randomBytes(nonceBytes);
      const cipher = createCipheriv("aes-256-gcm", current.cipherKey, nonce);
      const data = Buffer.concat([nonce, cipher.update(json), cipher.final(), cipher.getAuthTag()]);
      return `{"$type":"encrypted","key":"${current.id}","data":"${data.toString("base64")}"}`;
    },
    decode(json) {
      const envelope: unknown = json.includes('"encrypted"') && JSON.parse(json);
      if (!isEnvelope(envelope)) return json;
      const key = keys.find(({ id }) => id === envelope.key);
      if (key === undefined) throw missingKeyError(envelope);
      try {
        return decrypt(key.cipherKey, Buffer.from(envelope.data, "base64"));
      } catch {
        throw new Error(`a value that names the key ${key.id} is damaged or forged`);
      }
    },
  };
}

function decrypt(key: Buffer, data: Buffer): string {
  const nonce = data.subarray(0, nonceBytes);
  const decipher = createDecipheriv("aes-256-gcm", key, nonce, { authTagLength: tagBytes });
  decipher.setAuthTag(data.subarray(-tagBytes));
  const plain = decipher.update(data.subarray(nonceBytes, -tagBytes));
  return Buffer.concat([plain, decipher.final()]).toString();
}

function deriveKeys(given: Uint8Array | string, i: number) {
  const key = typeof given === "string" ? bytesOfBase64(given.trim()) : given;
  if (!isUint8Array(key) || key.length !== keyBytes) {
    const remedy = "create one with `openssl rand -base64 32`";
    throw invalidArgument(`keys[${i}]: must be ${keyBytes} bytes, or their base64; ${remedy}`);
  }
  return {
    id: createHash("sha256").update(key).digest("hex").slice(0, 8),
    cipherKey: hmac(key, "quorumq encrypt"),
    nonceKey: hmac(key, "quorumq nonce"),
  };
}

/** `Buffer.from` skips other characters, and would accept a passphrase. */
function bytesOfBase64(text: string): Buffer | null {
  return /^[\w+/-]+=?$/u.test(text) ? Buffer.from(text, "base64") : null;
}

function hmac(key: Uint8Array, text: string): Buffer {
  return createHmac("sha256", key).update(text).digest();
}
