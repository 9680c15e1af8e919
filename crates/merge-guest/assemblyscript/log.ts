// The log is a buffer that the caller reads after the merge, because a module may not import anything.

export const LOG_BYTES: i32 = 65536;

let buffer: usize = 0;
let used: i32 = 0;

/** Logs a line, which `meridian merge run` and `meridian merge test` show. Nodes ignore it. */
export function log(text: string): void {
  if (buffer == 0 || used == LOG_BYTES) return;
  const line = String.UTF8.encode(text + "\n");
  const size = min(line.byteLength, LOG_BYTES - used);
  memory.copy(buffer + used, changetype<usize>(line), size);
  used += size;
}

/** Turns logging on, and returns the address of the buffer. */
export function startLog(): usize {
  buffer = heap.alloc(LOG_BYTES);
  memory.fill(buffer, 0, LOG_BYTES);
  return buffer;
}
