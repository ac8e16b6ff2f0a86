/** The shapes of the tables in generated/, which `npm run generate` derives from the routes. */

/** How to call an operation of the HTTP API. */
export interface HttpOperation {
  readonly method: "GET" | "POST" | "PUT" | "DELETE";
  /** The absolute path, with parameters written as `{name}`. */
  readonly path: string;
  /** Whether the fields are sent as a JSON body. Otherwise they are the query. */
  readonly hasBody: boolean;
  readonly fields: readonly string[];
  /** The fields that hold a time, or a list of times. */
  readonly times: readonly string[];
  /** With PUT: the fields that every response has, and that a request cannot set. */
  readonly readOnly: readonly string[];
}

/** A field of a request. In a list, the kind and the bounds apply to each item. */
export interface RequestField {
  readonly kind:
    | "string"
    | "integer"
    | "number"
    | "boolean"
    | "choice"
    | "duration"
    | "time"
    | "object"
    | "json";
  readonly description: string;
  readonly isRequired: boolean;
  readonly isList: boolean;
  /** Whether a number or a duration in seconds must be an integer. */
  readonly isWhole: boolean;
  readonly choices?: readonly (string | number)[];
  readonly minimum?: number;
  readonly maximum?: number;
}

/** The fields of a request, by name. */
export type RequestFields = Readonly<Record<string, RequestField>>;
