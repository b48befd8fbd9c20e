// Reads a prompt's text files. Python's integrations/chat/attachments.py has the same rules.

const OTHER_TEXT_TYPES = ["application/json", "application/xml", "application/yaml", "application/x-yaml"];
const CHARSET = /;\s*charset="?([\w.:-]{1,50})/i;
/** A null character among the first this many marks a file as binary, or as an encoding that would be misread. */
const START_CHARACTERS = 100;
const MARKED_ENCODINGS = new Map([
  ["255,254", "utf-16le"],
  ["254,255", "utf-16be"],
  ["239,187", "utf-8"],
]);

export interface Attachment {
  data: Uint8Array;
  mediaType: string;
}

/** Returns the parameter `charset` of a media type or of the head of a `data:` URL. */
export function charsetOf(mediaType: string): string | undefined {
  return CHARSET.exec(mediaType)?.[1];
}

/** Returns a text file as UTF-8, and any other file unchanged. Throws if the text cannot be read. */
export function inUtf8({ data, mediaType }: Attachment): Attachment {
  const bareType = mediaType.replace(/;.*/s, "");
  if (!bareType.startsWith("text/") && !OTHER_TEXT_TYPES.includes(bareType)) return { data, mediaType };
  // Unlike the standard's `decode`, TextDecoder does not let a byte order mark choose the encoding.
  const charset = MARKED_ENCODINGS.get(String(data.subarray(0, 2))) ?? charsetOf(mediaType) ?? "utf-8";
  const text = decoded(data, charset);
  if (text === undefined || text.slice(0, START_CHARACTERS).includes("\0")) {
    throw new TypeError(`an attached file of the type ${bareType} is not text in ${charset}: save the file as UTF-8`);
  }
  // UTF-8 keeps its byte order mark, because recorded steps depend on the exact bytes.
  return { data: charset === "utf-8" ? data : new TextEncoder().encode(text), mediaType: bareType };
}

/** Like `inUtf8` for a file that is already stored. An error would end a waiting turn, and every later one that remembers it. */
export function readable(file: Attachment): Attachment {
  try {
    return inUtf8(file);
  } catch {
    return file;
  }
}

function decoded(data: Uint8Array, charset: string): string | undefined {
  try {
    return new TextDecoder(charset, { fatal: true }).decode(data);
  } catch {
    return undefined;
  }
}
