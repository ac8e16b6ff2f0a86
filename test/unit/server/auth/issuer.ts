/** An in-memory token issuer. */
import { type CryptoKey, exportJWK, generateKeyPair, type JWK, SignJWT } from "jose";

export interface TestKey {
  readonly privateKey: CryptoKey;
  readonly published: JWK;
}

export async function makeKey(kid?: string, alg = "ES256"): Promise<TestKey> {
  const { privateKey, publicKey } = await generateKeyPair(alg);
  const published = { ...(await exportJWK(publicKey)), alg, ...(kid !== undefined && { kid }) };
  return { privateKey, published };
}

export interface Signing {
  readonly kid?: string;
  readonly alg?: string;
}

/** @param claims - merged over the defaults: iss https://issuer, aud queue, sub someone */
export function sign(
  { privateKey, published }: TestKey,
  endSeconds: number,
  claims: Readonly<Record<string, unknown>> = {},
  { kid = published.kid, alg = published.alg ?? "ES256" }: Signing = {},
): Promise<string> {
  return new SignJWT({ iss: "https://issuer", aud: "queue", sub: "someone", ...claims })
    .setProtectedHeader({ alg, ...(kid !== undefined && { kid }) })
    .setExpirationTime(endSeconds)
    .sign(privateKey);
}
