/** @typedef {{badges?: string[], best_score?: number}} Player */

/**
 * Gets the concurrent values of a key as parsed JSON, and returns the merged value.
 * @param {Player[]} siblings
 * @returns {Player}
 */
export function merge(siblings) {
  for (const { badges, best_score, ...others } of siblings) {
    // Without this check, a merge would drop the fields that it does not know.
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new Error(`unknown field ${unknown}`);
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
