// AssemblyScript has no exceptions, so a rejection is recorded and the function runs on.

let reason: string | null = null;

/** Rejects the merge: its result is discarded, and readers are told the first reason. */
export function reject(why: string): void {
  if (reason === null) reason = why;
}

export function rejection(): string | null {
  return reason;
}
