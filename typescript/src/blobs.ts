// Transfers blobs, and moves values that are too large for a request into blobs and back.

import { path } from "./addresses.ts";
import { NotJsonError, TaskquorumError, UnreachableError } from "./errors.ts";
import { decode, encode, isRecord, StoredBlob } from "./json.ts";
import type { Call, Link, Request } from "./link.ts";
import type { BlobUpload } from "./wire.ts";

const PART_BYTES = 1 << 20;
/** A request can have 1 MiB, of which this leaves a part for the other fields. */
const INLINE_BYTES_MAX = (1 << 20) - (64 << 10);
const VALUE_BYTES_MAX = 64 << 20;
const LOADED_BYTES_MAX = 1 << 30;
const COPIED_BYTES_PER_MS_MIN = 1_000;

async function sha256Of(bytes: Uint8Array<ArrayBuffer>): Promise<string> {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  return Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function reference(blob: StoredBlob, field: string): object {
  return { [field]: blob.sha256, bytes: blob.size ?? null, tenant: blob.tenant ?? null };
}

export async function upload(link: Link, call: Call, bytes: Uint8Array<ArrayBuffer>, tenant = link.tenant): Promise<StoredBlob> {
  const sha256 = await sha256Of(bytes);
  const send = async (request: Request): Promise<BlobUpload> =>
    decode(new TextDecoder().decode(await link.send(call, { ...request, query: { tenant }, isSafe: true }))) as BlobUpload;
  const patienceMs = link.timeoutMs + bytes.length / COPIED_BYTES_PER_MS_MIN;
  let state = await send({ method: "POST", path: "/blobs", body: JSON.stringify({ sha256, bytes: bytes.length }) });
  let [furthest, deadline] = [-1, 0];
  // After a change of the leader, `received` starts from 0 again.
  while (state.status !== "stored") {
    const at = state.received;
    if (at > furthest) [furthest, deadline] = [at, performance.now() + patienceMs];
    if (performance.now() > deadline) {
      const message = `${call.name}: a blob was not copied to a majority of the nodes in time. Check \`taskquorum cluster status\``;
      throw new UnreachableError(message, false);
    }
    state = await (at < bytes.length
      ? send({ method: "PUT", path: `/blobs/${sha256}/parts/${at}`, body: bytes.subarray(at, at + PART_BYTES) })
      : send({ method: "POST", path: `/blobs/${sha256}/finish` }));
  }
  return new StoredBlob(sha256, bytes.length, state.tenant);
}

export async function download(link: Link, call: Call, blob: StoredBlob): Promise<Uint8Array<ArrayBuffer>> {
  const query = { tenant: blob.tenant ?? link.tenant };
  const bytes = await link.send(call, { method: "GET", path: path`/blobs/${blob.sha256}`, query });
  if ((await sha256Of(bytes)) === blob.sha256) return bytes;
  throw new TaskquorumError(`${call.name}: the blob ${blob.sha256} is damaged. Upload it again, or restore a backup`);
}

/** Returns the value if it fits into a request. Otherwise it uploads the value's JSON, and returns a reference to that. */
export async function offload(
  link: Link,
  call: Call,
  value: unknown,
  tenant: () => Promise<string | undefined>,
): Promise<unknown> {
  if (value === undefined) return value;
  const what = `${call.name}: the data`;
  const held = new Map<string, StoredBlob>();
  const write = (field: string): Uint8Array<ArrayBuffer> =>
    new TextEncoder().encode(encode(value, what, (blob) => held.set(blob.sha256, blob) && reference(blob, field)));
  let bytes = write("$blob");
  if (bytes.length <= INLINE_BYTES_MAX) return value;
  if (bytes.length > VALUE_BYTES_MAX) {
    throw new NotJsonError(`${what} has ${bytes.length} bytes, but the limit is 64 MiB. Store its large parts with uploadBlob()`);
  }
  // The field's name depends only on the content, so that a repeated submit refers to the same blob.
  const member = held.size > 0 ? `$blob-${(await sha256Of(bytes)).slice(0, 16)}` : undefined;
  if (member !== undefined) bytes = write(member);
  const holds = member && [...held.values()];
  return { ...reference(await upload(link, call, bytes, await tenant()), link.blobField), json: true, member, holds };
}

/** Parses a response. References become `StoredBlob`s, and values that were moved into blobs are downloaded. */
export async function load(link: Link, call: Call, text: string): Promise<unknown> {
  let bytesLeft = LOADED_BYTES_MAX;
  /** Inside a downloaded value, only the references in `holds` count. */
  async function visit(part: unknown, field: string, holds?: unknown[]): Promise<unknown> {
    if (typeof part !== "object" || part === null) return part;
    const record = part as Record<string, unknown>;
    const sha256 = record[field];
    const found = holds === undefined ? record : holds.find((one) => isRecord(one) && one[link.blobField] === sha256);
    if (typeof sha256 !== "string" || !isRecord(found)) {
      for (const [key, inner] of Object.entries(record)) {
        if (typeof inner === "object") record[key] = await visit(inner, field, holds);
      }
      return part;
    }
    const { bytes, tenant, member } = found;
    const blob = new StoredBlob(sha256, typeof bytes === "number" ? bytes : undefined, tenant ? String(tenant) : undefined);
    if (found.json !== true) return blob;
    if (bytesLeft <= 0) throw new TaskquorumError(`${call.name}: the response refers to more than 1 GiB. Request less at a time`);
    const content = await download(link, call, blob);
    bytesLeft -= Math.max(content.length, PART_BYTES);
    const value = decode(new TextDecoder().decode(content));
    return Array.isArray(found.holds) ? visit(value, String(member), found.holds) : value;
  }
  return text.includes(link.blobField) ? visit(decode(text), link.blobField) : decode(text);
}
