// The page's address: `#overview`, `#ring`, or `#keys/TABLE/KEY` with a percent-encoded key.

import { percentDecode, percentEncode } from "./format.js";

export function currentRoute() {
  const [page, table = "", ...key] = location.hash.slice(1).split("/");
  return { page, table, key: percentDecode(key.join("/")) };
}

/** @param {string} table @param {Uint8Array} [key] */
export const keyLink = (table, key) => `#keys/${table}${key ? `/${percentEncode(key)}` : ""}`;

/** The REST path of a table. @param {string} table `keyspace.table` */
export const tablePath = (table, route = "kv") => `v1/${route}/${table.split(".").map(encodeURIComponent).join("/")}`;

/** Browsers remove two keys from a URL's path, even when they are percent-encoded. @param {Uint8Array} key */
export const isAddressable = (key) => ![".", ".."].includes(percentEncode(key));
