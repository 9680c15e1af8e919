import { Json } from "../meridian";

// An accessor rejects the merge if a value has another type. For text values, take and return
// `string` instead of `Json`.
export function merge(siblings: Json[]): Json {
  const badges = new Set<string>();
  let bestScore: i64 = i64.MIN_VALUE;
  for (let i = 0; i < siblings.length; i++) {
    // Without `only`, a merge would drop the fields that it does not know.
    const player = siblings[i].only(["badges", "best_score"]);
    const earned = player.get("badges").asStrings();
    for (let j = 0; j < earned.length; j++) badges.add(earned[j]);
    bestScore = max(bestScore, player.get("best_score").asInteger());
  }
  // Sort sets, so that equal values have equal bytes.
  return Json.object()
    .set("badges", Json.strings(badges.values().sort()))
    .set("best_score", Json.integer(bestScore));
}

// `meridian merge test` mutates the samples and checks the merge laws on the results.
export const samples = ['{"badges":["gold"],"best_score":7}', '{"badges":["fast"],"best_score":12}'];
