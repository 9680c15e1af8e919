// `npm run build` bundles this file with the packages that it imports.
import { rcompare, valid } from "semver";

export interface Player {
  badges?: string[];
  app_version?: string;
}

/** Gets the concurrent values of a key as parsed JSON, and returns the merged value. */
export function merge(siblings: Player[]): Player {
  const versions = siblings.map(({ badges = [], app_version = "0.0.0", ...others }) => {
    // Without this check, a merge would drop the fields that it does not know.
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new Error(`unknown field ${unknown}`);
    // Types are not checked when the function runs.
    if (!Array.isArray(badges) || badges.some((it) => typeof it !== "string")) throw new Error("invalid badges");
    // `valid` gives equal versions one spelling, which breaks ties.
    const version = valid(app_version);
    if (version === null) throw new Error(`invalid version ${app_version}`);
    return version;
  });
  const badges = new Set(siblings.flatMap((player) => player.badges ?? []));
  // Sort sets, so that equal values have equal bytes.
  return { badges: [...badges].sort(), app_version: versions.sort(rcompare)[0] };
}

// `meridian merge test` mutates the samples and checks the merge laws on the results.
export const samples: Player[] = [
  { badges: ["gold"], app_version: "1.9.0" },
  { badges: ["fast"], app_version: "1.10.0" },
];
