// Turns a node's OpenAPI document into the source of src/openapi.ts.

import openapiTS, { astToString, NULL } from "openapi-typescript";
import ts from "typescript";

/** The routes that the client calls. */
const USED = /^\/v1\/(kv|items|indexes|bounded-counters(?!\/reclaim)|counters|sets|maps|sorted-sets|lists|registers|flags|grow-only-\w+|hyperloglogs)\/|^\/v1\/(batches|routes|lag\/wait|keyspaces|tables|sorted-tables|conflicts\/(list|resolve)|indexes|table-settings\/alter)$/;

export const TYPES_FILE = new URL("../src/openapi.ts", import.meta.url);

/** Adds the schemas that `value` refers to, directly or not, to `found`. */
function collect(document, value, found) {
  for (const [, section, name] of JSON.stringify(value).matchAll(/"#\/components\/(\w+)\/([^"]+)"/g)) {
    if (section === "schemas" && name in found) continue;
    const target = document.components[section][name];
    if (section === "schemas") found[name] = target;
    collect(document, target, found);
  }
  return found;
}

/** Signed 64-bit integers are amounts and indexes, which can exceed the precision of a number. */
function transform(schema) {
  if (schema.format !== "int64" || ![schema.type].flat().includes("integer")) return undefined;
  const kinds = [ts.SyntaxKind.NumberKeyword, ts.SyntaxKind.BigIntKeyword];
  const types = kinds.map((kind) => ts.factory.createKeywordTypeNode(kind));
  return ts.factory.createUnionTypeNode(schema.type.includes("null") ? [...types, NULL] : types);
}

export async function generateTypes(endpoint) {
  const response = await fetch(new URL("/openapi.json", endpoint));
  if (!response.ok) throw new Error(`${response.url} answered ${response.status}`);
  const document = await response.json();
  const schemas = collect(document, Object.entries(document.paths).filter(([path]) => USED.test(path)), {});
  const nodes = await openapiTS(
    { openapi: document.openapi, info: document.info, components: { schemas } },
    { alphabetize: true, defaultNonNullable: false, transform },
  );
  // Without comments, a reworded description is no drift.
  const source = astToString(nodes, { formatOptions: { removeComments: true } });
  return `// Generated from /openapi.json by \`npm run generate -- URL\`. Do not edit.\n\n${source}`;
}
