"""Defines what counts as a secret in the inputs, errors and tracebacks that are recorded with a step.

Inputs and tracebacks are only shown to people, so `masked` also hides text that merely looks like a key. An error is raised again
in a replay and the program may depend on its text, so `without_secrets` hides less.

The TypeScript SDK masks URLs by the same rules. Add a case to tests/sdk/masked_urls.json when you change one.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
from collections.abc import Iterable
from typing import Any, Final

_SECRET_NAME: Final = re.compile(
    # A word starts after a separator, or at a capital letter in a name such as `SecretAccessKey`.
    r"(?i)(?:^|[_.-]|(?-i:(?<=[a-z0-9])(?=[A-Z])))"
    r"(?:(?:api|access|secret|private|subscription)[_-]?key|(?:access|auth|api|refresh)?token|(?:client)?secret"
    r"|authorization|cookie|credentials?)$|(?:api[_-]?key|password|passwd)$"
)
_SECRET_FIELD: Final = re.compile(
    r"(?i)(?:^|[_.-])(?:api[_-]?keys|secrets|passwords|passphrase|jwt|bearer|auth[_-]?header"
    r"|(?:access|auth|refresh)[_-]?tokens|secret[_-]?value)$|^_*cookies$"
)
"""Further names of secrets in data. Environment variables with these names often hold only a path or a setting."""
_PAGE_CURSOR: Final = re.compile(r"(?i)next_?(?:page_?)?token")
_SECRET_TEXT: Final = re.compile(
    r"\b(?:sk-[\w-]{16,}|AIza[\w-]{30,}|(?:gh[pousr]|hf|gsk|sk_live|sk_test)_\w{20,}"
    r"|AKIA[0-9A-Z]{16}|(?<=Bearer )[\w.~+/=-]{12,})"
)
_SECRET_ATTRIBUTE: Final = re.compile(
    r"_*(authorization|auth|cookies?|credentials?|password|(client_)?secret|api_?key|(access|auth|refresh)_token|request_headers)",
    re.IGNORECASE,
)
_ECHOED_BY_AWS: Final = re.compile(r"AWSAccessKeyId|(CanonicalRequest|StringToSign)(Bytes)?|SignatureProvided|Token-\d+")
_URL_USER: Final = re.compile(r"(?<=://)(?:(?!\]\()[^/?#\s@'\"]){1,2000}@(?!sha256:)")
"""Stops at the end of the host or of a Markdown link's text, because a later @ is not part of a login."""
_URL_PASSWORD: Final = re.compile(
    r"""
    (?<=://) [^/?\#\s:"\[\]]{0,500} :           # The user's name.
    (?! \d+[/?\#',;)\]] | \*\*\*@ )             # Neither a port nor a masked password follows.
    (?: [^\s"@] | @(?=[^/?\#\s"',@]*@) ){1,500}  # The password can have characters that should have been escaped.
    (?<!/) @ (?!sha256:)                        # Neither a path such as /@scope nor an image's digest.
    """,
    re.VERBOSE,
)
_URL_LOGIN_FIELD: Final = re.compile(
    r"""[?&](?:password=(?!\*\*\*)[^&\s]|(?:api[-_]?key|(?:access|auth|refresh)_token|(?:client_)?secret)=[^&\s'")]{12})""",
    re.IGNORECASE,
)
_WHOLE_URL: Final = re.compile(r"[\w+.:-]+://\S*")
_QUOTED_URL: Final = re.compile(r'"[\w+.-]{1,30}://[^\s"]*"')
_URL_SECRET: Final = re.compile(
    r"([?&](?:(?:api[-_]?)?key|(?:access_|auth_|refresh_)?token|(?:client_)?secret|password|sig|signature"
    r"|x-(?:amz|goog)-(?:signature|credential|security-token))=)[^&\s'\")]+",
    re.IGNORECASE,
)
_KEY_HEADERS: Final = ("authorization", "x-api-key", "api-key", "x-goog-api-key")
_SECRET_LENGTH_MIN: Final = 12
"""Shorter values are often placeholders for local servers, such as "none". Masking them would garble messages."""


def known_secrets(sources: Iterable[Any] = ()) -> list[str]:
    """Returns the secrets in the environment and in the headers of each source's `request`, longest first."""
    found = {os.environ.get(name, "").strip() for name in os.environ if _is_secret_variable(name)}
    for source in sources:
        with contextlib.suppress(Exception):  # Most objects have no request, and httpx raises RuntimeError for a missing one.
            found.update(str(source.request.headers.get(name, "")).rpartition(" ")[2] for name in _KEY_HEADERS)
    return sorted((one for one in found if len(one) >= _SECRET_LENGTH_MIN), key=len, reverse=True)


@functools.lru_cache(maxsize=4_096)
def _is_secret_variable(name: str) -> bool:
    # Google's variable holds a file's path, not a secret. Masking it would hide the path in a "file not found" error.
    return _SECRET_NAME.search(name) is not None and name != "GOOGLE_APPLICATION_CREDENTIALS"


def masked(text: str, secrets: list[str] | None = None) -> str:
    """Masks the known secrets, text that has the form of an API key, and the credentials in URLs."""
    return _SECRET_TEXT.sub("***", without_secrets(text, secrets))


def has_secret(text: str) -> bool:
    """Returns whether JSON text contains a known secret, something that has the form of an API key, or a signed URL."""
    has_signed_url = any(_URL_SECRET.search(url) for url in _QUOTED_URL.findall(text))
    return has_signed_url or _SECRET_TEXT.search(text) is not None or any(secret in text for secret in known_secrets())


def without_secrets(text: str, secrets: list[str] | None = None) -> str:
    """Masks the known secrets and the credentials in URLs."""
    for secret in known_secrets() if secrets is None else secrets:
        text = text.replace(secret, "***")
    return without_credentials(text) if "://" in text or "=" in text else text


def without_credentials(text: str) -> str:
    """Returns the text with the passwords, keys and signatures in its URLs masked."""
    text = _URL_PASSWORD.sub("***@", text)
    text = _URL_USER.sub("***@", text)
    return _URL_SECRET.sub(r"\1***", text)


def without_url_passwords(text: str) -> str:
    """Works like `without_credentials`, but keeps short values that need not be secrets, as in `git@host` or `?key=blue`."""

    def mask_user(match: re.Match[str]) -> str:
        is_token = len(match[0]) > _SECRET_LENGTH_MIN and ":" not in match[0]
        return "***@" if is_token else match[0]

    def mask_field(match: re.Match[str]) -> str:
        is_secret = len(match[0]) - len(match[1]) >= _SECRET_LENGTH_MIN or match[1][1:].lower() == "password="
        return f"{match[1]}***" if is_secret else match[0]

    text = _URL_PASSWORD.sub("***@", text)
    text = _URL_USER.sub(mask_user, text)
    return _URL_SECRET.sub(mask_field, text)


def has_url_password(text: str) -> bool:
    """Returns whether a URL in the text has a password or a token. A user's name, or a field such as `key`, is not enough."""
    return "://" in text and bool(_URL_PASSWORD.search(text) or _URL_LOGIN_FIELD.search(text))


def is_url(text: str) -> bool:
    return _WHOLE_URL.fullmatch(text) is not None


def is_secret_attribute(name: str) -> bool:
    """Returns whether an exception's attribute of this name is masked in the record."""
    return _SECRET_ATTRIBUTE.fullmatch(name) is not None


def is_secret_key(key: object) -> bool:
    """Returns whether AWS error responses use this dictionary key to echo the caller's credentials."""
    return isinstance(key, str) and _ECHOED_BY_AWS.fullmatch(key) is not None


def is_secret_name(name: object) -> bool:
    """Returns whether a key, an attribute or a variable is named like a secret."""
    text = name.decode("latin-1") if isinstance(name, bytes) else name
    if not isinstance(text, str):
        return False
    # The adapters append apostrophes to tell context variables with the same name apart.
    text = text.rstrip("'")
    return bool(_SECRET_NAME.search(text) or _SECRET_FIELD.search(text)) and not _PAGE_CURSOR.fullmatch(text)


def is_secret_input(name: object, value: Any) -> bool:
    """Returns whether an argument or field is masked in recorded inputs. None and integers are never masked."""
    return value is not None and not isinstance(value, int) and is_secret_name(name)
