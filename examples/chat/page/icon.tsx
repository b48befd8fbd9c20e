// The page's icons.

import type { ReactNode } from "react";

const PATHS = {
  attach: "M18 8v8a6 6 0 0 1-12 0V6a4 4 0 0 1 8 0v10a2 2 0 0 1-4 0V8",
  bolt: "M13 3 5 14h6l-1 7 9-11h-7z",
  card: "M3 6h18v12H3zM3 10h18M7 14h3",
  close: "m6 6 12 12M18 6 6 18",
  edit: "m4 20 1-5L16 4l4 4L9 19zM13 7l4 4",
  menu: "M4 6h16M4 12h16M4 18h16",
  parcel: "m12 3 8 4v10l-8 4-8-4V7zM4 7l8 4 8-4M12 11v10",
  plus: "M12 5v14M5 12h14",
  regenerate: "M20 4v5h-5M19.5 9a8 8 0 1 0 0 6",
  send: "M12 19V5M6 11l6-6 6 6",
  stop: "M7 7h10v10H7z",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }): ReactNode {
  return (
    <svg viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
