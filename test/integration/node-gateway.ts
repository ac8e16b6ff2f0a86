/**
 * The single address at which the other nodes reach a node. It reads the dialer's name from the
 * handshake and routes the connection through the proxy for that pair. A separate proxy port per
 * pair would not work, because nodes exchange their addresses and would soon bypass the proxy.
 */
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import { ByteReader } from "../../src/common/base/bytes.ts";
import { constants } from "../../src/common/base/constants/index.ts";
import { FrameDecoder } from "../../src/engine/transport/frame.ts";
import { identityCodec, transportFrames } from "../../src/engine/transport/handshake.ts";
import type { FaultProxy } from "./fault-proxy.ts";

export class NodeGateway {
  private readonly server: Server;
  private readonly port: number;
  private readonly proxyFor: (dialer: string) => FaultProxy;
  private readonly sockets = new Set<Socket>();

  /**
   * @param port - the node's own port on loopback
   * @param proxyFor - returns the proxy from the named node to this one
   */
  private constructor(port: number, proxyFor: (dialer: string) => FaultProxy) {
    this.port = port;
    this.proxyFor = proxyFor;
    this.server = createServer({ noDelay: true, allowHalfOpen: true }, (dialer) => {
      this.accept(dialer);
    });
  }

  /** Listens on a free port of the loopback interface. */
  static async open(port: number, proxyFor: (dialer: string) => FaultProxy): Promise<NodeGateway> {
    const gateway = new NodeGateway(port, proxyFor);
    await new Promise<void>((resolve, reject) => {
      gateway.server.once("error", reject);
      gateway.server.listen(0, "127.0.0.1", resolve);
    });
    return gateway;
  }

  get address(): string {
    return `127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  close(): Promise<void> {
    for (const socket of this.sockets) socket.destroy();
    return new Promise((resolve) => {
      this.server.close(() => resolve());
    });
  }

  private accept(dialer: Socket): void {
    const target = connect({
      host: "127.0.0.1",
      port: this.port,
      noDelay: true,
      allowHalfOpen: true,
    });
    const end = () => {
      dialer.destroy();
      target.destroy();
    };
    for (const socket of [dialer, target]) {
      this.sockets.add(socket);
      socket.on("error", end);
      socket.on("end", end);
      socket.on("close", () => {
        this.sockets.delete(socket);
        end();
      });
    }
    target.on("data", (bytes) => dialer.write(bytes));
    this.listen(dialer, target);
  }

  /** Forwards the Hello. The introduction then goes through the proxy of the node that it names. */
  private listen(dialer: Socket, target: Socket): void {
    let held: Buffer[] = [];
    let name: string | null = null;
    let isHello = false;
    const decoder = new FrameDecoder(constants.handshakeBytes, (_group, type, body) => {
      isHello = type === transportFrames.hello;
      if (type === transportFrames.introduction)
        name = identityCodec.read(new ByteReader(body)).nodeId;
      return name === null;
    });
    dialer.on("data", (bytes: Buffer) => {
      held.push(bytes);
      if (decoder.push(bytes) !== null) {
        // The data is not a node's handshake, so it goes to the real port unchanged.
        isHello = true;
      }
      if (name !== null) {
        for (const socket of [dialer, target]) {
          this.sockets.delete(socket);
          socket.removeAllListeners();
        }
        this.proxyFor(name).lead(dialer, target, held);
      } else if (isHello) {
        for (const piece of held) target.write(piece);
        held = [];
      }
    });
  }
}
