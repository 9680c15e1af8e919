// Run from the repository root, so that the patterns reach the console's source.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "max-lines": ["error", 600],
      "no-var": "error",
      "prefer-const": ["error", { destructuring: "all" }],
    },
  },
  { files: ["crates/server/console/*.js"], languageOptions: { globals: globals.browser } },
  // The tests also pass functions to the page.
  { files: ["tests/console/*.js"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  { files: ["examples/editors/*.js", "tests/merge/*.js", "tests/peers/*.mjs"], languageOptions: { globals: globals.node } },
];
