// Transfers blobs, and moves values that are too large for a request into blobs and back.

import { path } from "./addresses.ts";
import { NotJsonError, TaskquorumError, UnreachableError } from "./errors.ts";
import { decode, encode, isRecord, Raw, StoredBlob } from "./json.ts";
import type { Call, Link, Request } from "./link.ts";
import type { BlobUpload } from "./wire.ts";

const PART_BYTES = 1 << 20;
/** The largest value that is sent inside a request. It leaves 64 KiB of the request's 1 MiB for other fields. */
export const INLINE_BYTES_MAX = (1 << 20) - (64 << 10);
const VALUE_BYTES_MAX = 64 << 20;
const LOADED_BYTES_MAX = 1 << 30;
const COPIED_BYTES_PER_MS_MIN = 1_000;

export async function sha256Of(bytes: Uint8Array<ArrayBuffer>): Promise<string> {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  return Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export async function upload(link: Link, call: Call, bytes: Uint8Array<ArrayBuffer>): Promise<StoredBlob> {
  const tenant = call.tenant ?? link.tenant;
  const sha256 = await sha256Of(bytes);
  const send = async (request: Request): Promise<BlobUpload> =>
    decode(new TextDecoder().decode(await link.send(call, { ...request, query: { tenant }, isSafe: true }))) as BlobUpload;
  const patienceMs = link.timeoutMs + bytes.length / COPIED_BYTES_PER_MS_MIN;
  let state = await send({ method: "POST", path: "/blobs", body: JSON.stringify({ sha256, bytes: bytes.length }) });
  let [furthest, deadline] = [-1, 0];
  // Continue from the offset that the node reports, and not from our own count, because a new leader restarts the upload at 0.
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
  const query = { tenant: call.tenant ?? blob.tenant ?? link.tenant };
  const bytes = await link.send(call, { method: "GET", path: path`/blobs/${blob.sha256}`, query });
  if ((await sha256Of(bytes)) === blob.sha256) return bytes;
  throw new TaskquorumError(`${call.name}: the blob ${blob.sha256} is damaged. Upload it again, or restore a backup`);
}

/** Returns the JSON if it fits into a request. Otherwise it uploads the JSON, and returns a reference to that. */
export async function fit(link: Link, call: Call, json: string, bytesMax = INLINE_BYTES_MAX): Promise<Raw> {
  if (json.length * 3 <= bytesMax) return new Raw(json);
  const encoder = new TextEncoder();
  let bytes = encoder.encode(json);
  if (bytes.length <= bytesMax) return new Raw(json);
  if (bytes.length > VALUE_BYTES_MAX) {
    const remedy = "Store its large parts with uploadBlob()";
    throw new NotJsonError(`${call.name}: the value has ${bytes.length} bytes, but the limit is 64 MiB. ${remedy}`);
  }
  // If the value refers to other blobs, list them in the new reference, because the cluster does not look inside a blob.
  const field = link.blobField;
  const held = new Set(
    json.match(new RegExp(`\\{"\\${field}":"\\w{64}","bytes":\\w+,"tenant":(null|"(\\\\.|[^"\\\\])*")\\}`, "g")),
  );
  let inner = {};
  if (held.size > 0) {
    // Nested blob references are marked with a field name that is random for each client. Replace it with a name derived from the
    // content, so that the same value always gives the same blob.
    const member = `$blob-${(await sha256Of(encoder.encode(json.replaceAll(field, "")))).slice(0, 16)}`;
    bytes = encoder.encode(json.replaceAll(field, () => member));
    inner = { member, holds: [...held].map(decode) };
  }
  const { sha256, size, tenant } = await upload(link, call, bytes);
  return new Raw(JSON.stringify({ [field]: sha256, bytes: size, tenant, json: true, ...inner }));
}

/** Sends a request with a JSON body, and parses the response. With `loads`, it downloads the values that are in blobs. */
export async function exchange<Body>(link: Link, call: Call, request: Request, value?: unknown, loads = true): Promise<Body> {
  const body = value === undefined ? value : encode(value, `${call.name}: the value`, link);
  const text = new TextDecoder().decode(await link.send(call, { ...request, body })) || "null";
  return (loads ? await load(link, call, text) : decode(text)) as Body;
}

/**
 * Parses a response. References become `StoredBlob`s, and values that were moved into blobs are downloaded. If `checkRoom` is
 * given, it gets the size of each such value before the download, and replaces the limit on their total size.
 */
export async function load(link: Link, call: Call, text: string, checkRoom?: (bytes: number) => void): Promise<unknown> {
  let bytesLeft = checkRoom === undefined ? LOADED_BYTES_MAX : Infinity;
  /**
   * Resolves the blob references in `part`. Normally, every object with the property `field` is a reference. Inside a value that
   * was downloaded from a blob, only the objects listed in `holds` are references, and the rest are user data.
   */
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
    checkRoom?.(blob.size ?? 0);
    const content = await download(link, call, blob);
    bytesLeft -= Math.max(content.length, PART_BYTES);
    const value = decode(new TextDecoder().decode(content));
    return Array.isArray(found.holds) ? visit(value, String(member), found.holds) : value;
  }
  return text.includes(link.blobField) ? visit(decode(text), link.blobField) : decode(text);
}
