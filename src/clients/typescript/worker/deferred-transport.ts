/** A transport that is chosen when the worker starts, because that needs a response from a node. */
import type { ResultInput } from "../../../common/api/protobuf/settle-coder.ts";
import type { QuorumQError } from "../errors.ts";
import type { Connector } from "./connector.ts";
import type { Claim, WorkerTransport } from "./transport.ts";

export class DeferredTransport implements WorkerTransport {
  private readonly connector: Connector;
  private readonly choose: () => Promise<WorkerTransport>;
  private chosen: WorkerTransport | null = null;

  /** @param choose - repeated until it succeeds, or fails permanently */
  constructor(connector: Connector, choose: () => Promise<WorkerTransport>) {
    this.connector = connector;
    this.choose = choose;
  }

  get protocol(): WorkerTransport["protocol"] {
    return this.chosen?.protocol ?? "http";
  }

  get isOpen(): boolean {
    return this.chosen?.isOpen ?? false;
  }

  connect(): void {
    if (this.chosen !== null) {
      this.chosen.connect();
      return;
    }
    this.connector.run(this.choose, (chosen) => {
      this.connector.close();
      this.chosen = chosen;
      chosen.connect();
    });
  }

  ready(count: number, freeSlots?: number, reportsStarts?: boolean): void {
    this.chosen?.ready(count, freeSlots, reportsStarts);
  }

  reportStart(count: number): void {
    this.chosen?.reportStart(count);
  }

  release(claim: Claim): void {
    this.chosen?.release(claim);
  }

  receipt(): void {
    this.chosen?.receipt();
  }

  results(results: readonly ResultInput[]): void {
    this.chosen?.results(results);
  }

  nack(claim: Claim, options: Parameters<WorkerTransport["nack"]>[1]): void {
    this.chosen?.nack(claim, options);
  }

  heartbeat(claim: Claim, options: Parameters<WorkerTransport["heartbeat"]>[1]): void {
    this.chosen?.heartbeat(claim, options);
  }

  abandon(claim: Claim): void {
    this.chosen?.abandon(claim);
  }

  move(reason: QuorumQError): void {
    this.chosen?.move(reason);
  }

  beginShutdown(): void {
    this.chosen?.beginShutdown();
  }

  async close(): Promise<void> {
    this.connector.close();
    await this.chosen?.close();
  }
}
