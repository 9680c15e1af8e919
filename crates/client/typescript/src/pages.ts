// Follows the cursors of a paged read.

import { positive } from "./encoding.js";

/** A part of a range or of a query's result. Any page can be short or empty. */
export interface Page<T> {
  items: T[];
  /** The `cursor` of the next page. The last page has none. */
  next?: string;
}

export interface PageOptions {
  /** Default: 100. */
  limit?: number;
  cursor?: string;
}

export interface Limits {
  /** The number of results in all pages together. Default: all. */
  limit?: number;
  /** Default: 100. */
  pageRows?: number;
}

export async function* entries<T>(read: (options: PageOptions) => Promise<Page<T>>, { limit, pageRows = 100 }: Limits): AsyncGenerator<T> {
  let left = limit === undefined ? Infinity : limit === 0 ? 0 : positive("limit", limit);
  let cursor: string | undefined;
  while (left > 0) {
    const page = await read({ limit: Math.min(left, pageRows), cursor });
    yield* page.items;
    if (page.next === undefined) return;
    left -= page.items.length;
    cursor = page.next;
  }
}
