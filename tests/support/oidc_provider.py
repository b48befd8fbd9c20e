"""A small OpenID Connect provider on loopback, whose responses a test can spoil.

Its authorization endpoint signs in whoever `claims` describes, without a form. `test_keycloak.py` uses a real provider.
"""

import base64
import hashlib
import json
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

CLIENT_ID, SECRET = "taskquorum", "s3cret: +/%é"
DANA = {"sub": "1001", "email": "dana@example.org", "email_verified": True, "groups": ["support"]}
ROLES = """
[oidc_roles]
admins = { scopes = ["admin"], tenant = "*" }
auditors = { scopes = ["read"], tenant = "*" }
support = { scopes = ["read", "submit"], tenant = "acme" }
interns = { scopes = ["read"], tenant = "globex" }
"""


def new_key():
    return rsa.generate_private_key(65537, 2048)


def challenge_of(verifier):
    return base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).rstrip(b"=").decode()


class FakeOidc:
    def __init__(self):
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._server.provider = self
        self.issuer = f"http://127.0.0.1:{self._server.server_port}/realm"
        self._first_key = new_key()
        self.reset()

    def reset(self):
        self.claims = dict(DANA)
        self.userinfo = {}
        self.metadata = {}
        self.client_method = "client_secret_basic"
        """The method of authentication for which the client is registered."""
        self.client_rejections = 0
        self.keys = {"first": self._first_key}
        """The published keys. The last one signs, unless `sign` is replaced."""
        self.sign = lambda claims: jwt.encode(claims, [*self.keys.values()][-1], "RS256", {"kid": [*self.keys][-1]})
        self.faults = {}
        """Maps a request path to a function, which returns the status and body to send instead of the usual response."""
        self._codes = {}

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def settings(self, directory, node_url):
        """Returns the configuration of a node that uses this provider."""
        (directory / "oidc-secret").write_text(SECRET + "\n", encoding="utf-8")
        return (
            f'oidc_issuer = "{self.issuer}"\noidc_client_id = "{CLIENT_ID}"\noidc_redirect_url = "{node_url}/ui/"\n'
            f'oidc_client_secret_file = "{directory / "oidc-secret"}"\n{ROLES}'
        )

    def authorize(self, query):
        """Returns a code for the parameters of an authorization request."""
        code, now = secrets.token_urlsafe(), int(time.time())
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 300, "nonce": query["nonce"]} | self.claims
        self._codes[code] = query, {name: value for name, value in claims.items() if value is not None}
        return code

    def respond(self, path, fields, authorization):
        if path in self.faults:
            return self.faults[path]()
        if path == "/.well-known/openid-configuration":
            paths = {"authorization_endpoint": "auth", "token_endpoint": "token", "jwks_uri": "keys", "userinfo_endpoint": "me"}
            return 200, {"issuer": self.issuer} | {name: f"{self.issuer}/{end}" for name, end in paths.items()} | self.metadata
        if path == "/keys":
            as_jwk = jwt.algorithms.RSAAlgorithm.to_jwk
            return 200, {"keys": [as_jwk(key.public_key(), as_dict=True) | {"kid": kid} for kid, key in self.keys.items()]}
        if path == "/me":
            return (200, self.userinfo) if authorization == "Bearer access" else (401, {})
        return self._redeem(fields, authorization) if path == "/token" else (404, {})

    def _redeem(self, form, authorization):
        supports_only_post = self.metadata.get("token_endpoint_auth_methods_supported") == ["client_secret_post"]
        if supports_only_post or self.client_method == "client_secret_post":
            client = [form.get("client_id"), form.get("client_secret")]
        else:
            client = [unquote(part) for part in base64.b64decode(authorization.removeprefix("Basic ")).decode().split(":")]
        if client != [CLIENT_ID, SECRET]:
            self.client_rejections += 1
            return 401, {"error": "invalid_client"}
        query, claims = self._codes.pop(form["code"], ({}, {}))
        if (query.get("code_challenge"), query.get("redirect_uri")) != (
            challenge_of(form["code_verifier"]),
            form["redirect_uri"],
        ):
            return 400, {"error": "invalid_grant"}
        return 200, {"id_token": self.sign(claims), "access_token": "access", "token_type": "Bearer"}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url, provider = urlsplit(self.path), self.server.provider
        path = url.path.removeprefix("/realm")
        fields = dict(parse_qsl(url.query or self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        if path == "/auth":
            returned = {"code": provider.authorize(fields), "state": fields["state"], "session_state": "x"}
            status, body = 302, b""
            headers = {"Location": f"{fields['redirect_uri']}?{urlencode(returned | provider.faults.get(path, dict)())}"}
        else:
            status, body = provider.respond(path, fields, self.headers.get("Authorization", ""))
            body, headers = (
                body if isinstance(body, bytes) else json.dumps(body).encode(),
                {"Location": f"{provider.issuer}/keys"},
            )
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass
