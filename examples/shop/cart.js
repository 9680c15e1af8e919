/** @param {Record<string, number>[]} carts */
export function merge(carts) {
  const merged = new Map();
  for (const [item, quantity] of carts.flatMap(Object.entries)) {
    merged.set(item, Math.max(quantity, merged.get(item) ?? quantity));
  }
  return Object.fromEntries(merged);
}

export const samples = [{ tea: 1 }, { tea: 2, ham: 1 }, { jam: 1 }];
