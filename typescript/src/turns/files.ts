// Keeps the files of a conversation in blobs, so that each is stored once. In a record, `{ $file: BLOB }` stands for the bytes.

import { isPlainObject, StoredBlob } from "../json.ts";

/** The number of bytes that are converted to text at a time, because a function takes a limited number of arguments. */
const PIECE_BYTES = 8_192;

interface BlobStore {
  uploadBlob(bytes: Uint8Array): Promise<StoredBlob>;
  downloadBlob(blob: StoredBlob): Promise<Uint8Array>;
}

export function storeFiles<T>(store: BlobStore, value: T): Promise<T> {
  return replaced(value, (part) =>
    part instanceof Uint8Array ? store.uploadBlob(part).then(($file) => ({ $file })) : undefined,
  );
}

export function loadFiles<T>(store: BlobStore, value: T): Promise<T> {
  return replaced(value, (part) =>
    isPlainObject(part) && part.$file instanceof StoredBlob ? store.downloadBlob(part.$file) : undefined,
  );
}

/** Returns a copy of a JSON value with the replacements that `replace` returns for its parts. */
export async function replaced<T>(value: T, replace: (part: unknown) => unknown): Promise<T> {
  const replacement = replace(value);
  if (replacement !== undefined) return replacement as T;
  if (!Array.isArray(value) && !isPlainObject(value)) return value;
  const entries: [string, unknown][] = [];
  for (const [name, part] of Object.entries(value)) entries.push([name, await replaced(part, replace)]);
  return (Array.isArray(value) ? entries.map(([, part]) => part) : Object.fromEntries(entries)) as T;
}

/** Returns the bytes of a valid `data:` URL, and nothing for any other value. */
export function contentOfUrl(url: unknown): Uint8Array | undefined {
  if (typeof url !== "string" || !url.startsWith("data:") || !url.includes(",")) return undefined;
  const header = url.slice(0, url.indexOf(","));
  const text = url.slice(header.length + 1);
  try {
    if (!header.endsWith(";base64")) return new TextEncoder().encode(decodeURIComponent(text));
    const binary = atob(text);
    const bytes = new Uint8Array(binary.length);
    for (let position = 0; position < bytes.length; position++) bytes[position] = binary.charCodeAt(position);
    return bytes;
  } catch {
    return undefined;
  }
}

export function urlOfContent(content: Uint8Array, mediaType: string): string {
  let binary = "";
  for (let start = 0; start < content.length; start += PIECE_BYTES) {
    // Spreading the bytes into the call would run an iterator, which is several times slower.
    binary += Reflect.apply(String.fromCharCode, undefined, content.subarray(start, start + PIECE_BYTES));
  }
  return `data:${mediaType};base64,${btoa(binary)}`;
}
