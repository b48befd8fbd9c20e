// Masks secrets in recorded errors, by the same rules as pysrc/taskquorum/common/secret_values.py.

const SECRET_NAME =
  /((api|access|secret|private|subscription)[_-]?key|token|secret|authorization|^auth|cookies?|credentials?|password|passwd)$/i;
const URL_USER = /(:\/\/)[^/\s@]{1,500}@/g;
const URL_SECRET =
  /([?&](?:(?:api[-_]?)?key|(?:access_|auth_)?token|(?:client_)?secret|password|sig|signature|x-(?:amz|goog)-(?:signature|credential|security-token))=)[^&\s'")]+/gi;
/** Shorter values are often placeholders, such as "none". Masking them would garble messages. */
const SECRET_LENGTH_MIN = 12;
const SEARCHED_CHARACTERS_MAX = 10_000;

export function isSecretName(name: string): boolean {
  // Google's variable holds a file's path, which an error about that file must show.
  return SECRET_NAME.test(name) && name !== "GOOGLE_APPLICATION_CREDENTIALS";
}

/** Masks the credentials in URLs, and the values of the environment variables that are named like secrets. */
export function masked(text: string): string {
  let shown = text.slice(0, SEARCHED_CHARACTERS_MAX).replace(URL_USER, "$1***@").replace(URL_SECRET, "$1***");
  for (const [name, value = ""] of Object.entries(process.env)) {
    if (value.length >= SECRET_LENGTH_MIN && isSecretName(name)) shown = shown.replaceAll(value, "***");
  }
  return shown;
}
