// Formats amounts with up to four decimals, because a reply usually costs less than a cent.

import type { Money } from "../protocol.ts";

export function formatMoney({ millionths, currency }: Money): string {
  return (millionths / 1e6).toLocaleString("en", { style: "currency", currency, maximumFractionDigits: 4 });
}
