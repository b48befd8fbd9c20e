// Shows an attached image, or a link that downloads another file.

import type { FileUIPart } from "ai";
import type { ReactNode } from "react";
import { Icon } from "./icon.tsx";

export function Attachment({ file }: { file: FileUIPart }): ReactNode {
  const name = file.filename ?? "Attachment";
  if (file.mediaType.startsWith("image/")) return <img src={file.url} alt={name} />;
  return (
    <a className="chip" href={file.url} download={name}>
      <Icon name="attach" />
      <span>{name}</span>
    </a>
  );
}
