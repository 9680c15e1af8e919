const STEPS = ["placed", "paid", "shipped", "delivered"];

/** @param {{status: string, notes?: string[]}[]} siblings */
export function merge(siblings) {
  const steps = siblings.map((order) => STEPS.indexOf(order.status));
  if (steps.includes(-1)) throw new Error("unknown status");
  if (siblings.some(({ status, notes, ...others }) => Object.keys(others).length)) throw new Error("unknown field");
  const notes = new Set(siblings.flatMap((order) => order.notes ?? []));
  return { status: STEPS[Math.max(...steps)], notes: [...notes].sort() };
}

export const samples = [{ status: "paid", notes: ["gift"] }, { status: "shipped", notes: ["fragile"] }];
