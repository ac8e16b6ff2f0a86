/**
 * Cursors of lists, as clients see them: encrypted texts that hold a position. A position may be
 * the id of another tenant's task, and an id reveals when its task was created. A cursor belongs to
 * a tenant, route and filter: with any other one it is refused, and so is one that was changed. All
 * nodes with the same secret read it, and it outlives restarts.
 *
 *   version u8 · nonce 12 bytes · position, AES-256-GCM · tag 16 bytes, over the scope as well
 */
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";

/** 1 held its position for everybody to read. */
const version = 2;
const nonceBytes = 12;
const tagBytes = 16;
const headBytes = 1 + nonceBytes;
const algorithm = "aes-256-gcm";

export class Cursors {
  private readonly key: Buffer;

  /** @param secret - known to the nodes alone */
  constructor(secret: string) {
    this.key = createHmac("sha256", secret).update("quorumq cursor").digest();
  }

  /**
   * @param scope - tenant, route and filter that the position belongs to
   * @param position - 1 to 200 bytes
   */
  encode(scope: readonly string[], position: Uint8Array): string {
    const nonce = randomBytes(nonceBytes);
    const cipher = createCipheriv(algorithm, this.key, nonce).setAAD(bytesOf(scope));
    const hidden = Buffer.concat([cipher.update(position), cipher.final()]);
    const parts = [Buffer.of(version), nonce, hidden, cipher.getAuthTag()];
    return Buffer.concat(parts).toString("base64url");
  }

  /** @returns the position, or null if it is no cursor of this scope */
  decode(scope: readonly string[], text: string): Buffer | null {
    if (!/^[A-Za-z0-9_-]{12,320}$/u.test(text)) return null;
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
      return null; // changed, or of another scope or secret
    }
  }
}

/** Each part with its length, so that no two scopes give the same bytes. */
function bytesOf(scope: readonly string[]): Buffer {
  return Buffer.from(scope.map((part) => `${part.length}:${part}`).join(""));
}
