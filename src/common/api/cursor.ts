/**
 * Pagination cursors: encrypted strings that hold a position in a list. They are encrypted because
 * a position may be the ID of another tenant's task, and an ID reveals when its task was created. A
 * cursor is bound to a tenant, route and filter; it is rejected with any other, or if it was
 * modified. Every node with the same secret can read it, also after a restart.
 *
 *   version u8 · nonce 12 bytes · position, AES-256-GCM · tag 16 bytes, which also covers the scope
 */
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";

/** Version 1 stored the position in plaintext. */
const version = 2;
const nonceBytes = 12;
const tagBytes = 16;
const headBytes = 1 + nonceBytes;
const algorithm = "aes-256-gcm";

export class Cursors {
  private readonly key: Buffer;

  /** @param secret - known only to the nodes */
  constructor(secret: string) {
    this.key = createHmac("sha256", secret).update("quorumq cursor").digest();
  }

  /**
   * Encrypts a position.
   * @param scope - the tenant, route and filter to which the position belongs
   * @param position - 1 to 3,500 bytes
   */
  encode(scope: readonly string[], position: Uint8Array): string {
    const nonce = randomBytes(nonceBytes);
    const cipher = createCipheriv(algorithm, this.key, nonce).setAAD(bytesOf(scope));
    const ciphertext = Buffer.concat([cipher.update(position), cipher.final()]);
    const parts = [Buffer.of(version), nonce, ciphertext, cipher.getAuthTag()];
    return Buffer.concat(parts).toString("base64url");
  }

  /** Returns the position, or null if `text` is not a cursor of this scope. */
  decode(scope: readonly string[], text: string): Buffer | null {
    // The longest position is that of a bulk cancel, with up to 11 bytes for each of 256 shards.
    if (!/^[A-Za-z0-9_-]{12,5000}$/u.test(text)) return null;
    const bytes = Buffer.from(text, "base64url");
    if (bytes[0] !== version || bytes.length <= headBytes + tagBytes) return null;
    if (bytes.toString("base64url") !== text) return null;
    const tagAt = bytes.length - tagBytes;
    const decipher = createDecipheriv(algorithm, this.key, bytes.subarray(1, headBytes), {
      authTagLength: tagBytes,
    });
    decipher.setAAD(bytesOf(scope)).setAuthTag(bytes.subarray(tagAt));
    const position = decipher.update(bytes.subarray(headBytes, tagAt));
    try {
      return Buffer.concat([position, decipher.final()]);
    } catch {
      return null; // modified, or issued for another scope or secret
    }
  }
}

/** Encodes a scope. Each part is length-prefixed, so that different scopes never collide. */
function bytesOf(scope: readonly string[]): Buffer {
  return Buffer.from(scope.map((part) => `${part.length}:${part}`).join(""));
}
