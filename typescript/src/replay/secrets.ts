// Masks secrets in recorded errors. URLs follow the rules of pysrc/taskquorum/common/secret_values.py, and the tests of both
// SDKs read the cases in tests/sdk/masked_urls.json.

import { isRecord } from "../json.ts";

const SECRET_NAME =
  /((api|access|secret|private|subscription)[_-]?key|token|secret|authorization|^auth|cookies?|credentials?|password|passwd)$/i;
/** Stops at the end of the host or of a Markdown link's text, because a later @ is not part of a login. */
const URL_USER = /(:\/\/)(?:(?!\]\()[^/?#\s@'"]){1,2000}@(?!sha256:)/g;
/** Also matches a password with characters that should have been escaped. It matches no port, `/@scope` or image digest. */
const URL_PASSWORD =
  /(:\/\/)[^/?#\s:"[\]]{0,500}:(?!\d+[/?#',;)\]]|\*\*\*@)(?:[^\s"@]|@(?=[^/?#\s"',@]*@)){1,500}(?<!\/)@(?!sha256:)/g;
const URL_SECRET =
  /([?&](?:(?:api[-_]?)?key|(?:access_|auth_|refresh_)?token|(?:client_)?secret|password|sig|signature|x-(?:amz|goog)-(?:signature|credential|security-token))=)[^&\s'")]+/gi;
/** Matches `--name value`, `name=value` and `Name: Bearer value`. The lookahead allows a value to be the next match's name. */
const NAMED_ARGUMENT = /(?<![\w-])(?=(?:(--?[\w-]+)\s+|([\w-]+)(?:=|:\s*(?:Bearer\s+|Basic\s+)?))['"]?([^\s'"]+))/g;
const COMMAND_FAILED = "Command failed: ";
/** Shorter values are often placeholders, such as "none". Masking them would garble messages. */
const SECRET_LENGTH_MIN = 12;
const ARGUMENT_LENGTH_MIN = 6;
const SEARCHED_CHARACTERS_MAX = 10_000;

export type Mask = (text: string) => string;

export function isSecretName(name: string): boolean {
  // Google's variable holds a file's path, which an error about that file must show.
  return SECRET_NAME.test(name) && name !== "GOOGLE_APPLICATION_CREDENTIALS";
}

/**
 * Returns the mask for the texts of an error and its causes. It hides the credentials in URLs, the values of the environment
 * variables that are named like secrets, and the arguments of a failed command.
 */
export function maskFor(errors: unknown[]): Mask {
  const records = errors.filter(isRecord);
  const commands = records.flatMap(commandsOf);
  // A command can print its own arguments, and an error without a cause can quote the message of a failed command.
  const quoted = records.flatMap(quotedCommandsOf);
  const secrets = [...secretVariables(), ...[...commands, ...quoted].flatMap(secretArguments)];
  secrets.sort((one, other) => other.length - one.length);

  return (text) => {
    let shown = text;
    for (const command of commands) {
      const program = withoutArguments(command);
      shown = shown === command ? program : shown.replaceAll(`: ${command}`, () => `: ${program}`);
    }
    shown = shown.slice(0, SEARCHED_CHARACTERS_MAX);
    for (const secret of secrets) shown = shown.replaceAll(secret, "***");
    return shown.replace(URL_PASSWORD, "$1***@").replace(URL_USER, "$1***@").replace(URL_SECRET, "$1***");
  };
}

function secretVariables(): string[] {
  const variables = Object.entries(process.env).filter(([name]) => isSecretName(name));
  return variables.map(([, value = ""]) => value).filter((value) => value.length >= SECRET_LENGTH_MIN);
}

/** Returns the command line of an error from `child_process` or execa, in each form that the error has. */
function commandsOf(error: Record<string, unknown>): string[] {
  const field = (name: string): unknown => Object.getOwnPropertyDescriptor(error, name)?.value;
  const forms: unknown[] = [];
  if ("killed" in error || "spawnargs" in error) forms.push(field("cmd"));
  if ("escapedCommand" in error) forms.push(field("escapedCommand"), field("command"));
  const message = field("message");
  const isSynchronous = "pid" in error && "output" in error;
  if (isSynchronous && typeof message === "string" && message.startsWith(COMMAND_FAILED)) {
    // `execSync` has the command only in its message, where the command's standard error follows it.
    const stderr = String(field("stderr"));
    const end = stderr === "" ? -1 : message.lastIndexOf(`\n${stderr}`);
    forms.push(message.slice(COMMAND_FAILED.length, end < 0 ? undefined : end));
  }
  return forms.filter((form): form is string => typeof form === "string" && form !== "");
}

function quotedCommandsOf(error: Record<string, unknown>): string[] {
  const message: unknown = Object.getOwnPropertyDescriptor(error, "message")?.value;
  if (typeof message !== "string") return [];
  const quotes = message.slice(0, SEARCHED_CHARACTERS_MAX).split(COMMAND_FAILED).slice(1);
  return quotes.map((quote) => quote.split("\n", 1).join(""));
}

/** Any argument can be a password, so only the program's name is kept. */
function withoutArguments(command: string): string {
  const [program = "", argument] = command.trim().split(/\s+/, 2);
  if (program.includes("=")) return "***";
  return argument === undefined ? command : `${program} ***`;
}

function secretArguments(command: string): string[] {
  const values: string[] = [];
  for (const [, flag, name, value = ""] of command.slice(0, SEARCHED_CHARACTERS_MAX).matchAll(NAMED_ARGUMENT)) {
    const isValue = value.length >= ARGUMENT_LENGTH_MIN && !value.startsWith("--");
    if (isValue && isSecretName(flag ?? name ?? "")) values.push(value);
  }
  return values;
}
