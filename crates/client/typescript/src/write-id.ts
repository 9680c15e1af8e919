import { v7 } from "uuid";

const ID_BYTES = 16;
/** A request for random bytes is costly, so one serves many ids. */
const random = new Uint8Array(256 * ID_BYTES);
let used = random.length;

/** A version 7 UUID, because replicas store their receipts in the order of time. */
export function writeId(): string {
  if (used === random.length) {
    crypto.getRandomValues(random);
    used = 0;
  }
  return v7({ random: random.subarray(used, (used += ID_BYTES)) });
}
