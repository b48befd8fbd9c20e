"""Tests sign-in through OpenID Connect on a real node, and the names and outcomes in answers and audit records."""

import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import jwt
import pytest

from taskquorum import Agent, Client, Task
from taskquorum.errors import ConflictError, ForbiddenError, NotFoundError
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.oidc_provider import CLIENT_ID, DANA, SECRET, FakeOidc, challenge_of, new_key
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
ADMIN = "0123456789abcdef" * 4
METADATA = "/.well-known/openid-configuration"


@pytest.fixture(scope="module")
def running_provider():
    with FakeOidc() as started:
        yield started


@pytest.fixture
def provider(running_provider):
    running_provider.reset()
    return running_provider


async def refund(ctx, data):
    return await ctx.ask("Refund?", schema={"type": "boolean"})


@pytest.fixture(scope="module")
def node(running_provider):
    cluster = Cluster(1)
    (node,) = cluster.nodes.values()
    cluster.configure(f'admin_token = "{ADMIN}"\n{running_provider.settings(cluster.directory, node.url)}')
    node.token = ADMIN
    with cluster:
        agent = Agent(node.url, token=ADMIN, drain_grace_s=0)
        agent.add("refund", refund)
        with agent_in_thread(agent):
            yield node


def without_token(node, method, body=None):
    """Calls /sign-in without a token, and retries while the rate limit rejects the request."""

    def unless_limited():
        answer = node.call(method, "/sign-in", body, timeout_s=30, Authorization="")
        return None if answer.status == 429 else answer

    return until(unless_limited, "the rate limit admits the request")


def new_code(node, provider):
    verifier, nonce = secrets.token_urlsafe(32), secrets.token_urlsafe(16)
    query = {"nonce": nonce, "code_challenge": challenge_of(verifier), "redirect_uri": f"{node.url}/ui/"}
    return {"code": provider.authorize(query), "verifier": verifier, "nonce": nonce}


def sign_in(node, provider, tenant=None, **claims):
    provider.claims = DANA | claims
    return without_token(node, "POST", new_code(node, provider) | {"tenant": tenant})


def problem(answer):
    return answer.status, answer.body.get("code")


def newest_audits(node, count=1, query=""):
    return node.call("GET", f"/audit?limit={count}{query}").body["items"]


def test_a_sign_in_gives_an_ordinary_token_for_eight_hours(node, provider):
    assert without_token(node, "GET").body == {
        "authorization_url": f"{provider.issuer}/auth",
        "client_id": CLIENT_ID,
        "redirect_url": f"{node.url}/ui/",
        "scope": "openid email profile",
    }
    answer = sign_in(node, provider)
    made = answer.body
    assert (answer.status, answer.headers["cache-control"]) == (201, "no-store")
    assert (made["person"], made["scopes"], made["tenant"]) == (DANA["email"], ["read", "submit"], "acme")
    assert abs(datetime.fromisoformat(made["expires_at"]) - datetime.now(UTC) - timedelta(hours=8)) < timedelta(minutes=5)
    assert node.call("GET", f"/tokens/{made['id']}").body["person"] == DANA["email"]
    (record,) = newest_audits(node)
    assert (record["action"], record["person"], record["detail"]) == ("POST /sign-in", DANA["email"], DANA["sub"])
    assert record["outcome"] == "accepted"
    with Client(node.url, token=made["token"]) as dana, pytest.raises(ForbiddenError):
        dana.submit(Task("refund", tenant="globex"))
    assert made["token"] not in node.log.read_text()
    assert SECRET not in node.log.read_text()


def test_an_answer_names_the_person_and_a_client_cannot_forge_that(node, provider):
    made = sign_in(node, provider).body
    with Client(node.url, token=made["token"]) as dana, Client(node.url, token=ADMIN) as admin:
        own, forged = (dana.wait(dana.submit(Task("refund")).id, until="input_required").id for _ in range(2))
        dana.give_input(own, True, by="The boss")
        admin.give_input(forged, True, by=DANA["email"])
        assert dana.steps(own)[0]["answered_by"] == {"name": DANA["email"], "token": made["id"], "person": DANA["email"]}
        assert dana.steps(forged)[0]["answered_by"] == {"name": DANA["email"], "token": "admin"}
        with pytest.raises(ConflictError, match=f"already answered by {DANA['email']}"):
            admin.give_input(own, False, question=1)
    assert newest_audits(node, 1, f"&person={DANA['email']}")[0]["subject"] == own
    assert problem(node.call("POST", "/tokens", {"scopes": ["submit"], "person": DANA["email"]})) == (422, "unknown_field")


def test_audit_records_state_the_person_and_the_outcome(node, provider):
    headers = {"Authorization": f"Bearer {sign_in(node, provider, groups=['admins']).body['token']}"}
    pause = {"task_type": "none"}
    for method, path, body, more, status, outcome in (
        ("PUT", "/pauses/night", pause, {"If_Match": "*"}, 412, "rejected"),
        ("PUT", "/pauses/night", pause, {}, 201, "accepted"),
        ("PUT", "/pauses/night", pause, {"If_Match": "*"}, 200, "accepted"),
        ("DELETE", "/pauses/night", None, {}, 200, "accepted"),
        ("DELETE", "/pauses/night", None, {}, 404, "rejected"),
        ("GET", "/cluster/backup", None, {}, 200, "started"),
    ):
        (before,) = newest_audits(node)
        assert node.call(method, path, body, **headers, **more).status == status
        record, previous = newest_audits(node, 2)
        assert (record["person"], record["outcome"], previous) == (DANA["email"], outcome, before)


def test_signing_out_revokes_only_a_token_from_a_sign_in(node, provider):
    headers = {"Authorization": f"Bearer {sign_in(node, provider).body['token']}"}
    assert node.call("DELETE", "/sign-in", **headers).status == 200
    until(lambda: node.call("GET", "/inbox", **headers).status == 401, "the token stops working")
    assert node.call("DELETE", "/sign-in").status == 404


def test_a_code_works_once_and_only_with_its_verifier_and_nonce(node, provider):
    code = new_code(node, provider)
    assert without_token(node, "POST", code).status == 201
    other = secrets.token_urlsafe(32)
    for spoilt in (code, new_code(node, provider) | {"verifier": other}, new_code(node, provider) | {"nonce": other}):
        assert problem(without_token(node, "POST", spoilt)) == (401, "sign_in_failed")


@pytest.mark.parametrize(
    ("claims", "why"),
    [
        ({"aud": "another-app"}, "Audience"),
        ({"aud": [CLIENT_ID, "another-app"]}, "another client"),
        ({"aud": [CLIENT_ID, "another-app"], "azp": "another-app"}, "another client"),
        ({"iss": "https://other.example.org"}, "issuer"),
        ({"iss": None}, "issuer"),
        ({"exp": 1}, "expired"),
        ({"exp": None}, "exp"),
        ({"nbf": 1 << 40}, "not yet valid"),
        ({"nonce": None}, "nonce"),
        ({"sub": None}, "sub"),
        ({"iat": None}, "iat"),
    ],
)
def test_an_invalid_id_token_is_rejected(node, provider, claims, why):
    answer = sign_in(node, provider, **claims)
    assert problem(answer) == (401, "sign_in_failed")
    assert why in answer.body["detail"]


def test_only_the_published_keys_count_and_a_rotation_takes_effect_at_once(node, provider):
    assert sign_in(node, provider).status == 201
    old = provider.keys.pop("first")
    provider.keys["second"] = new_key()
    assert sign_in(node, provider).status == 201
    for key, algorithm, kid in (
        (old, "RS256", "first"),
        (old, "RS256", "second"),
        (None, "none", "second"),
        ("k" * 32, "HS256", "second"),
    ):
        provider.sign = lambda claims, key=key, algorithm=algorithm, kid=kid: jwt.encode(claims, key, algorithm, {"kid": kid})
        assert problem(sign_in(node, provider)) == (401, "sign_in_failed")


def test_what_the_standard_allows_is_accepted(node, provider):
    provider.metadata = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
    assert sign_in(node, provider, aud=[CLIENT_ID, "api"], azp=CLIENT_ID, iat=int(time.time()) + 30).status == 201


@pytest.mark.parametrize("supported", [None, ["client_secret_basic", "client_secret_post"]])
def test_the_client_may_be_registered_for_either_method_of_sending_its_secret(node, provider, supported):
    provider.metadata = {"token_endpoint_auth_methods_supported": supported}
    for method in ("client_secret_post", "client_secret_basic"):
        provider.client_method = method
        assert sign_in(node, provider).status == 201
        rejections = provider.client_rejections
        assert sign_in(node, provider).status == 201
        assert provider.client_rejections == rejections


@pytest.mark.parametrize("groups", [["support"], None])
@pytest.mark.parametrize(("is_verified", "status"), [(False, 403), ("false", 403), (True, 201), (None, 201)])
def test_an_address_is_refused_if_only_userinfo_marks_it_as_unverified(node, provider, groups, is_verified, status):
    provider.userinfo = DANA | {"email_verified": is_verified}
    assert sign_in(node, provider, email_verified=None, groups=groups).status == status


def test_a_provider_that_never_sends_email_verified_needs_no_userinfo(node, provider):
    for status in (401, 404, 503):
        provider.faults["/me"] = lambda status=status: (status, {})
        assert sign_in(node, provider, email_verified=None).status == 201

    released = threading.Event()

    def hang():
        released.wait(30)
        return 500, {}

    provider.faults["/me"] = hang
    assert sign_in(node, provider, email_verified=None).status == 201
    released.set()

    provider.metadata = {"userinfo_endpoint": None}
    assert sign_in(node, provider, email_verified=None).status == 201


@pytest.mark.parametrize("status", [429, 503])
def test_an_outage_of_userinfo_does_not_skip_a_verification_that_the_provider_declares(node, provider, status):
    provider.metadata = {"claims_supported": ["email", "email_verified"]}
    provider.faults["/me"] = lambda: (status, {})
    assert problem(sign_in(node, provider, email_verified=None)) == (502, "provider_error")
    assert sign_in(node, provider, email_verified=True).status == 201


def test_missing_claims_come_from_the_userinfo_of_the_same_subject(node, provider):
    provider.userinfo = DANA | {"email": "other@example.org"}
    assert sign_in(node, provider, groups=None).body["person"] == DANA["email"]
    provider.userinfo = DANA | {"sub": "1002"}
    assert problem(sign_in(node, provider, groups=None)) == (403, "no_role")


@pytest.mark.parametrize(
    ("claims", "code", "why"),
    [
        ({"groups": ["sales"]}, "no_role", "listed in oidc_roles"),
        ({"groups": None}, "no_role", "no claim 'groups'"),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, "no_role", "too many groups"),
        ({"email_verified": False}, "no_name", "not verified"),
        ({"email_verified": "false"}, "no_name", "not verified"),
        ({"email": None}, "no_name", "oidc_name_claim"),
        ({"email": "é" * 128}, "no_name", "255 bytes"),
    ],
)
def test_a_person_without_a_role_or_a_name_gets_403_and_no_token(node, provider, claims, code, why):
    before = newest_audits(node)
    answer = sign_in(node, provider, **claims)
    assert (*problem(answer), newest_audits(node)) == (403, code, before)
    assert why in answer.body["detail"]


@pytest.mark.parametrize(
    ("groups", "wanted", "tenant", "scopes", "tenants"),
    [
        ("support", "globex", "acme", ["read", "submit"], ["acme"]),
        (["support", "interns"], "globex", "globex", ["read"], ["acme", "globex"]),
        (["support", "auditors", "interns"], "globex", "*", ["read"], ["*", "acme"]),
        (["support", "auditors"], "acme", "acme", ["read", "submit"], ["*", "acme"]),
        (["support", "admins"], "acme", "*", ["admin"], ["*"]),
    ],
)
def test_the_scopes_of_one_tenant_never_reach_another(node, provider, groups, wanted, tenant, scopes, tenants):
    made = sign_in(node, provider, wanted, groups=groups).body
    assert (made["tenant"], made["scopes"], made["tenants"]) == (tenant, scopes, tenants)


@pytest.mark.parametrize(
    ("path", "response", "why"),
    [
        (METADATA, (404, b"<html>"), "Check oidc_issuer"),
        (METADATA, (302, b""), "status 302"),
        (METADATA, (200, b" " * (2 << 20)), "more than 1 MiB"),
        (METADATA, (200, {"issuer": 1}), "metadata is invalid"),
        ("/keys", (200, {"keys": [1]}), "must publish"),
        ("/token", (401, {"error": "invalid_client"}), "oidc_client_secret_file"),
        ("/token", (200, {"access_token": "x"}), "no ID token"),
        ("/token", (503, b"\xff"), "Try again later"),
    ],
)
def test_a_faulty_provider_gives_a_clear_error(node, provider, path, response, why):
    provider.faults[path] = lambda: response
    answer = sign_in(node, provider)
    assert problem(answer) == (502, "provider_error")
    assert why in answer.body["detail"]


def test_metadata_of_another_issuer_or_without_https_is_refused(node, provider):
    for metadata, why in (
        ({"issuer": "https://other.example.org"}, "Correct oidc_issuer"),
        ({"userinfo_endpoint": "ftp://localhost/"}, "HTTPS"),
    ):
        provider.metadata = metadata
        assert why in without_token(node, "GET").body["detail"]


@pytest.mark.slow
def test_a_provider_that_hangs_affects_no_other_request(node, provider):
    arrived, released = threading.Event(), threading.Event()
    provider.faults[METADATA] = lambda: (arrived.set(), released.wait(30), (500, {}))[-1]
    with ThreadPoolExecutor(1) as pool, Client(node.url, token=ADMIN) as admin:
        hanging = pool.submit(without_token, node, "GET")
        assert arrived.wait(10)
        admin.wait(admin.submit(Task("refund")).id, until="input_required")
        with pytest.raises(NotFoundError):
            admin.budget("none")
        assert not hanging.done()
        assert "did not respond within 10 seconds" in hanging.result().body["detail"]
    released.set()


def test_the_rate_is_limited(node, provider):
    # An earlier test may have used up the allowance.
    accepted = until(lambda: (answer := node.call("GET", "/sign-in")).status == 200 and answer, "a request is accepted")
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda _: node.call("GET", "/sign-in"), range(100)))
    assert {(answer.status, answer.headers.get("retry-after")) for answer in [accepted, *answers]} == {(200, None), (429, "1")}
