// The parts of Node that the test fixture imports. The package is built without Node's types, so
// that the client cannot come to depend on them.

declare module "node:child_process" {
  interface Handle {
    ref(): void;
    unref(): void;
  }
  interface Output extends Handle {
    setEncoding(encoding: "utf8"): Output;
    on(event: "data", listener: (text: string) => void): void;
  }
  export interface ChildProcess extends Handle {
    stdin: Handle & { destroy(): void };
    stdout: Output;
    stderr: Output;
    on(event: "error", listener: (error: Error) => void): void;
    on(event: "close", listener: (code: number | null) => void): void;
  }
  export function spawn(program: string, words: string[], options: { env: Record<string, string | undefined> }): ChildProcess;
}

declare module "node:process" {
  export const env: Record<string, string | undefined>;
  export const stderr: { write(text: string): void };
}
