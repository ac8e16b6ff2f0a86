/** An error from the HTTP API. */
export class ApiError extends Error {
  /** An API error code, or `unreachable` if the node did not respond. */
  readonly code: string;
  readonly status: number;
  /** The invalid field of the request, if the error concerns one. */
  readonly field: string | undefined;

  constructor(code: string, status: number, text: string, field?: string) {
    super(text);
    this.code = code;
    this.status = status;
    this.field = field;
  }
}

/** Converts an error response to an ApiError. */
export function toApiError(status: number, response: unknown): ApiError {
  const { code, error, field } = (response ?? {}) as Readonly<Record<string, string | undefined>>;
  return new ApiError(code ?? "internal", status, error ?? `status ${status}`, field);
}
