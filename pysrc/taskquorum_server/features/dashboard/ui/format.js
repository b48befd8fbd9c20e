// Numbers, times and names as people read them. Unknown is always a dash.

const NUMBER = new Intl.NumberFormat("en-GB", { maximumFractionDigits: 1 });
const EXACT = new Intl.NumberFormat("en-GB", { maximumFractionDigits: 6 });
const MONEY = new Intl.NumberFormat("en-GB", { minimumFractionDigits: 2, maximumFractionDigits: 6 });
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const MOMENT = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });
export const NONE = "–";

const known = (value) => value !== null && value !== undefined && !Number.isNaN(value);

export const number = (value) => (known(value) ? NUMBER.format(value) : NONE);

/** Amounts of a budget's unit that people read and type as 1: money is kept in millionths. */
export const scaleOf = (unit) => (unit === "money" ? 1e6 : 1);

/** An amount with all its digits, and its unit or currency. */
export const exactly = (amount, unit, currency) =>
  unit === "money" ? `${MONEY.format(amount / scaleOf(unit))} ${currency ?? ""}`.trim() : `${EXACT.format(amount)} ${unit}`;

/** An amount for reading at a glance, without its unit: "5.29", "0.0042", "1,200" or "33.8K". */
export function rounded(amount, unit) {
  if (!known(amount)) return NONE;
  if (unit !== "money") return (Math.abs(amount) < 10_000 ? NUMBER : COMPACT).format(amount);
  const money = amount / scaleOf(unit);
  return MONEY.format(Number(Math.abs(money) < 0.1 ? money.toPrecision(2) : money.toFixed(2)));
}

/** A size such as "512 B" or "3.4 MB". */
export function bytes(size) {
  if (!known(size)) return NONE;
  const power = Math.min(3, Math.floor(Math.log10(Math.max(1, size)) / 3));
  return `${number(size / 1000 ** power)} ${["B", "kB", "MB", "GB"][power]}`;
}

export const percent = (share) => (known(share) ? `${NUMBER.format(Math.round(share * 1000) / 10)} %` : NONE);

/** A share 0..1 with two places, as capabilities and score terms are written. */
export const level = (value) => (known(value) ? value.toFixed(2) : NONE);

/** A length of time in three digits at most: "840 µs", "3.2 ms", "12 s", "4 min", "2 h". */
export function duration(ms) {
  if (!known(ms)) return NONE;
  const short = (value, unit) => `${value < 10 ? Math.round(value * 10) / 10 : Math.round(value)} ${unit}`;
  const size = Math.abs(ms);
  if (size === 0) return "0 s";
  if (size < 1) return short(ms * 1000, "µs");
  if (size < 1000) return short(ms, "ms");
  if (size < 120_000) return short(ms / 1000, "s");
  if (size < 7_200_000) return short(ms / 60_000, "min");
  return size < 172_800_000 ? short(ms / 3_600_000, "h") : short(ms / 86_400_000, "days");
}

export const micros = (us) => duration(known(us) ? us / 1000 : null);

export const clock = (ms) => (known(ms) ? CLOCK.format(ms) : NONE);

export const moment = (text) => (text ? MOMENT.format(new Date(text)) : NONE);

/** From one RFC 3339 time to another, in milliseconds; null when one is missing. */
export const between = (from, to) => (from && to ? Date.parse(to) - Date.parse(from) : null);

/** The end of an id: ids of this system grow, so their beginnings are alike. */
export const short = (id) => (id && id.length === 36 ? id.slice(-8) : (id ?? NONE));

export const plural = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;
