/** The interface through which the HTTP server reads the dashboard's files. */

export type ContentEncoding = "br" | "gzip" | "identity";

export interface DashboardFiles {
  /** Returns null if the file does not exist, as when the dashboard was not built. */
  read(name: string, coding: ContentEncoding): Promise<Buffer | null>;
}
