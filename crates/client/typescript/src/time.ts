// Pauses and time limits.

export const PAUSE_MS = 20;
export const MAX_TIMER_MS = 2 ** 31 - 1;

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** The result of `promise`, or undefined after `ms`. It leaves no timer to keep the process alive. */
export function within<T>(ms: number, promise: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    // After a blocked event loop, the second timer lets the responses that have arrived go first.
    let timer = setTimeout(() => (timer = setTimeout(() => resolve(undefined))), Math.max(ms, 0));
    promise.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
}
