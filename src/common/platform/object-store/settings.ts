/** Object URLs, and object store settings from the standard AWS environment variables. */

/** s3://bucket/key */
export interface ObjectLocation {
  readonly bucket: string;
  readonly key: string;
}

export interface ObjectStoreSettings {
  /** Null for AWS itself. */
  readonly endpoint: string | null;
  readonly region: string;
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
}

const scheme = "s3://";
const bucketName = /^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$/u;

export function isObjectUrl(text: string): boolean {
  return text.startsWith(scheme);
}

/** @throws Error if the URL is invalid */
export function parseObjectUrl(text: string): ObjectLocation {
  const [, bucket = "", key = ""] = /^s3:\/\/([^/]*)\/?(.*)$/su.exec(text) ?? [];
  if (!bucketName.test(bucket)) {
    throw new Error(
      `${text}: the bucket must be 3 to 63 lower-case letters, digits, dots and hyphens`,
    );
  }
  return { bucket, key };
}

/** @throws Error if a variable is missing or invalid */
export function objectStoreSettings(
  env: Readonly<Record<string, string | undefined>>,
): ObjectStoreSettings {
  const { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey } = env;
  if (!accessKeyId || !secretAccessKey) {
    throw new Error("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to use an object store");
  }
  const endpoint = env["AWS_ENDPOINT_URL_S3"] || env["AWS_ENDPOINT_URL"] || null;
  if (endpoint !== null && !(URL.canParse(endpoint) && /^https?:/u.test(endpoint))) {
    throw new Error(`AWS_ENDPOINT_URL: ${endpoint} is not an http or https URL`);
  }
  const region = env["AWS_REGION"] || env["AWS_DEFAULT_REGION"] || "us-east-1";
  const sessionToken = env["AWS_SESSION_TOKEN"];
  return {
    endpoint,
    region,
    accessKeyId,
    secretAccessKey,
    ...(sessionToken && { sessionToken }),
  };
}
