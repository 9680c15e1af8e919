// Rewrites src/openapi.ts from a running node, by default the first of `meridian dev`.

import { writeFile } from "node:fs/promises";
import { generateTypes, TYPES_FILE } from "./types.js";

await writeFile(TYPES_FILE, await generateTypes(process.argv[2] ?? "http://127.0.0.1:8001"));
