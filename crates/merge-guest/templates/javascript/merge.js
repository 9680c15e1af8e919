/** @typedef {{badges?: string[], best_score?: number}} Player */

/**
 * Gets the concurrent values of a key as parsed JSON, and returns the merged value.
 * @param {Player[]} siblings
 * @returns {Player}
 */
export function merge(siblings) {
  for (const player of siblings) {
    if (typeof player !== "object" || player === null || Array.isArray(player)) throw new Error("not an object");
    const { badges = [], best_score = 0, ...others } = player;
    // Without this check, a merge would drop the fields that it does not know.
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new Error(`unknown field ${unknown}`);
    if (!Array.isArray(badges) || badges.some((it) => typeof it !== "string")) throw new Error("invalid badges");
    if (typeof best_score !== "number") throw new Error("invalid best_score");
  }
  const badges = new Set(siblings.flatMap((player) => player.badges ?? []));
  return {
    // Sort sets, so that equal values have equal bytes.
    badges: [...badges].sort(),
    best_score: Math.max(...siblings.map((player) => player.best_score ?? 0)),
  };
}

// `meridian merge test` mutates the samples and checks the merge laws on the results.
export const samples = [
  { badges: ["gold"], best_score: 7 },
  { badges: ["fast"], best_score: 12 },
];
