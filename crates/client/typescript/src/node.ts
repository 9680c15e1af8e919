// The parts of Node that the client uses. They are looked up at run time, so a bundler sees no import.

/** Node's `Buffer`. */
export interface Bytes extends Uint8Array {
  toString(encoding?: "latin1", start?: number, end?: number): string;
  write(text: string, offset: number, encoding: "latin1" | "utf8"): number;
}

export interface Socket {
  on(event: "connect" | "secureConnect" | "end" | "close" | "error", listener: (cause?: unknown) => void): Socket;
  write(data: Uint8Array, done?: (error?: unknown) => void): void;
  setNoDelay(): void;
  resume(): void;
  unref(): void;
  destroy(): void;
}

export interface SocketOptions {
  host: string;
  port: number;
  servername?: string;
  /** The callback returns false to pause the socket. */
  onread: { buffer: Bytes; callback: (size: number) => boolean };
}

export interface Http2Stream {
  on(event: "response", listener: (headers: Record<string, unknown>) => void): Http2Stream;
  on(event: "data", listener: (chunk: Uint8Array) => void): Http2Stream;
  on(event: "end" | "close" | "error", listener: (cause?: unknown) => void): Http2Stream;
  pause(): void;
  resume(): void;
  close(code: number): void;
}

export interface Http2Session {
  readonly closed: boolean;
  readonly destroyed: boolean;
  on(event: "remoteSettings", listener: (settings: { maxConcurrentStreams: number }) => void): Http2Session;
  on(event: "connect" | "close" | "error", listener: (cause?: unknown) => void): Http2Session;
  request(headers: Record<string, string>): Http2Stream;
  setLocalWindowSize(bytes: number): void;
  unref(): void;
  destroy(): void;
}

interface Modules {
  buffer: { Buffer: { allocUnsafe(size: number): Bytes; byteLength(text: string): number } };
  net: { connect(options: SocketOptions): Socket; isIP(host: string): number };
  tls: { connect(options: SocketOptions): Socket };
  http2: { connect(origin: string, options: { settings: { enablePush: boolean } }): Http2Session };
}

const { process, navigator } = globalThis as {
  process?: { getBuiltinModule?: (name: string) => unknown };
  navigator?: { userAgent?: string };
};

/** Other runtimes imitate the modules of Node, but have a fast `fetch` and other rules for sockets. */
export const HAS_SOCKETS = process?.getBuiltinModule !== undefined && (navigator?.userAgent ?? "Node.js").startsWith("Node.js");

export function builtin<Name extends keyof Modules>(name: Name): Modules[Name] {
  return process?.getBuiltinModule?.(name) as Modules[Name];
}

/** Lets a Node process exit before the timer fires. */
export function unref<Timer>(timer: Timer): Timer {
  (timer as { unref?: () => void }).unref?.();
  return timer;
}
