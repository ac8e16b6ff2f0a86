/** The form in which a session's requests with writes travel. binary-format.ts has the other one. */

import type { TransactionResponseRecord } from "../../../common/api/generated/types.ts";
import { jsonOfFields } from "../http/encode.ts";
import type { RequestCarrier } from "../http/send.ts";
import type { ClientEffects } from "../system.ts";

/** A serialized transaction, claim or request. Bytes are sent as a binary body. */
export type Serialized = string | Uint8Array;

export interface SessionRequest<Part> {
  readonly session: string;
  readonly sequence: number;
  /** The session's previous request, if its response has not arrived. */
  readonly follows?: { readonly sequence: number; readonly calls: number } | undefined;
  readonly transactions: readonly Part[];
  readonly claim: Part | undefined;
}

export interface SessionFormat<Part extends Serialized = Serialized> {
  /** Serializes a transaction or a claim. @throws QuorumQError invalid_argument */
  part(fields: object): Part;
  /** Converts a transaction that is JSON. */
  partOfJson(json: string): Part;
  request(request: SessionRequest<Part>): Part;
  /** @param body - parsed if it was JSON, and otherwise its bytes */
  response(body: unknown): TransactionResponseRecord;
  /** Creates what carries one session's requests, unless they are ordinary ones. */
  carrier?(effects: ClientEffects): RequestCarrier;
}

export const jsonFormat: SessionFormat<string> = {
  part: jsonOfFields,
  partOfJson: (json) => json,
  request({ session, sequence, follows, transactions, claim }) {
    const head = JSON.stringify({ session, sequence, follows }).slice(0, -1);
    return `${head},"transactions":[${transactions.join()}]${claim ? `,"claim":${claim}` : ""}}`;
  },
  response: (body) => body as TransactionResponseRecord,
};
