// A document's metadata, edited by several people at once. To build it, run
// `meridian merge new metadata --lang assemblyscript` and replace the project's `assembly/merge.ts`
// with this file.
//
// A value is text with one line per field: its name, the time it was set, and its content.
//
//     owner 3 ann
//     title 17 Plans for spring
//
// The newest line of each field wins. Ties go to the greater line, or replicas would disagree.

import { reject } from "../meridian";

// The time of a line, or -1 where it has none.
function timeOf(line: string): i64 {
  const start = line.indexOf(" ") + 1;
  const end = line.indexOf(" ", start);
  if (start < 2 || end <= start || end - start > 18) return -1;
  let time: i64 = 0;
  for (let at = start; at < end; at++) {
    const digit = line.charCodeAt(at) - 48;
    if (digit < 0 || digit > 9) return -1;
    time = time * 10 + digit;
  }
  return time;
}

export function merge(siblings: string[]): string {
  const newest = new Map<string, string>();
  const lines = siblings.join("\n").split("\n");
  for (let at = 0; at < lines.length; at++) {
    const line = lines[at];
    if (line.length == 0) continue;
    const time = timeOf(line);
    if (time < 0) reject("a line has no time: " + line);
    const name = line.substring(0, line.indexOf(" "));
    if (newest.has(name)) {
      const best = newest.get(name);
      const bestTime = timeOf(best);
      if (time < bestTime || (time == bestTime && line <= best)) continue;
    }
    newest.set(name, line);
  }
  return newest.values().sort().join("\n");
}

export const samples = ["owner 3 ann\ntitle 17 Plans", "title 9 Notes"];
