/**
 * Types of the HTTP client's calls for reading and managing elections and notifying their holders.
 */

/** The current state of an election. */
export interface ElectionRecord {
  readonly election: string;
  /** The current holder, or undefined if there is none. */
  readonly holder: string | undefined;
  /** The fencing token of the holder's term, or 0 without a holder. */
  readonly token: number;
  /** The value that the holder publishes, such as its address. */
  readonly value: string;
  /** When the term started, in RFC 3339 format, or undefined without a holder. */
  readonly since: string | undefined;
  /** True if an admin has ended the term and the holder has not noticed yet. */
  readonly isDeposed: boolean;
  /** A number that increases with every change of holder, value or state. */
  readonly version: number;
  readonly candidates: readonly { readonly candidate: string; readonly value: string }[];
  /** The number of notifications that await a handler. */
  readonly notifications: number;
  /** The number of notifications whose handler failed. */
  readonly failedNotifications: number;
}

/** A notification that is pending or whose handler failed. */
export interface NotificationRecord {
  readonly number: number;
  readonly channel: string;
  readonly payload: unknown;
  /** The handler's error, or undefined if the notification is pending. */
  readonly error: string | undefined;
}

/** The outcome of one notification: its number, and the error if its handler failed. */
export interface HandledNotification {
  readonly number: number;
  readonly error?: string | undefined;
}
