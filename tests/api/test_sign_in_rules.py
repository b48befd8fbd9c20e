"""Tests the sign-in settings, the claims of common providers, and the deletion of old sign-in tokens."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum.errors import ConfigError, ForbiddenError
from taskquorum_server.features.sign_in.expiry import TOKENS_PER_PERSON_MAX, StoredToken, outdated
from taskquorum_server.features.sign_in.people import Person, person_of
from taskquorum_server.settings.config import load_config
from taskquorum_server.settings.startup import effective_settings

READER = {"scopes": ["read"], "tenant": "acme"}
FLAGS = {
    "oidc_issuer": "https://login.example.org",
    "oidc_client_id": "taskquorum",
    "oidc_redirect_url": "https://tasks.example.org/ui/",
    "oidc_roles": json.dumps({"example.org": READER}),
}


def test_sign_in_turns_access_control_on_and_always_asks_for_openid():
    config = load_config({"oidc_scopes": "email, groups"}, {f"TASKQUORUM_{name.upper()}": value for name, value in FLAGS.items()})
    assert (config.access, config.sign_in.scopes) == ("tokens", "openid email groups")
    assert effective_settings(config)["oidc_roles"] == "example.org=read@acme"


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"oidc_roles": ""}, "also needs oidc_roles"),
        ({"oidc_issuer": "http://login.example.org"}, "must be an https:// URL"),
        ({"oidc_issuer": "https://login.example.org/.well-known/openid-configuration"}, "the URL of the discovery document"),
        ({"oidc_redirect_url": "https://tasks.example.org/ui"}, "ends in /ui/"),
        ({"oidc_roles": "admins=admin"}, "must be a JSON object"),
        ({"oidc_roles": "{}"}, "nobody could sign in"),
        ({"oidc_roles": '{"a": {"scopes": ["read"]}}'}, "the role 'a' is invalid.*tenant"),
        ({"oidc_roles": '{"a": {"scopes": ["write"], "tenant": "*"}}'}, "write"),
        ({"oidc_client_secret_file": "missing"}, "cannot be read"),
    ],
)
def test_a_wrong_setting_names_its_cause(flags, message):
    with pytest.raises(ConfigError, match=message):
        load_config(FLAGS | flags, {})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_secret_may_be_saved_by_any_editor(tmp_path, encoding):
    (tmp_path / "secret").write_bytes("a~b\r\n\r\n".encode(encoding))
    assert load_config(FLAGS | {"oidc_client_secret_file": str(tmp_path / "secret")}, {}).sign_in.client_secret() == "a~b"


def test_a_setting_below_the_roles_table_is_pointed_out(tmp_path):
    (tmp_path / "node.toml").write_text('[oidc_roles]\nrole = { scopes = ["read"], tenant = "*" }\noidc_name_claim = "upn"\n')
    with pytest.raises(ConfigError, match=r"line 3: .*move it above the first table"):
        load_config({}, {}, tmp_path / "node.toml")


@pytest.mark.parametrize(
    ("name_claim", "roles_claim", "claims"),
    [
        pytest.param("email", "hd", {"email": "dana@example.org", "email_verified": True, "hd": "example.org"}, id="Google"),
        pytest.param(
            "preferred_username", "roles", {"preferred_username": "dana@example.org", "roles": ["example.org"]}, id="Entra"
        ),
        pytest.param("email", "groups", {"email": "dana@example.org", "groups": ["Everyone", "example.org"]}, id="Okta"),
        pytest.param(
            "email",
            "realm_access.roles",
            {"email": "dana@example.org", "realm_access": {"roles": ["example.org"]}},
            id="Keycloak",
        ),
        pytest.param(
            "email",
            "https://example.org/roles",
            {"email": "dana@example.org", "https://example.org/roles": ["example.org"]},
            id="Auth0",
        ),
    ],
)
def test_the_claims_of_common_providers_are_understood(name_claim, roles_claim, claims):
    settings = load_config(FLAGS | {"oidc_name_claim": name_claim, "oidc_roles_claim": roles_claim}, {}).sign_in
    assert person_of({"sub": "1", **claims}, settings) == ("dana@example.org", "1", {"acme": {"read"}})


@pytest.mark.parametrize("verification", [{}, {"email_verified": None}, {"email_verified": False}])
def test_an_address_gives_a_role_only_if_it_is_verified(verification):
    roles = json.dumps({"dana@example.org": READER})
    settings = load_config(FLAGS | {"oidc_roles_claim": "email", "oidc_roles": roles}, {}).sign_in
    claims = {"sub": "1", "email": "dana@example.org"}
    assert person_of(claims | {"email_verified": True}, settings) == ("dana@example.org", "1", {"acme": {"read"}})
    with pytest.raises(ForbiddenError, match="has not verified the email address"):
        person_of(claims | verification, settings)


def test_only_expired_and_surplus_sign_in_tokens_are_outdated():
    now, hour = datetime.now(UTC), timedelta(hours=1)
    tokens = [
        StoredToken("service", None, now - hour),
        StoredToken("expired", "eve", now),
        StoredToken("valid", "eve", now + hour),
    ]
    tokens += [StoredToken(f"tab{number}", "dana", now + hour * number) for number in range(1, TOKENS_PER_PERSON_MAX + 3)]
    assert sorted(outdated(tokens, now)) == ["expired", "tab1", "tab2"]


def test_a_person_lands_in_a_tenant_that_they_can_read():
    assert Person("dana", "1", {"acme": frozenset({"submit"}), "globex": frozenset({"read"})}).tenant_for(None) == "globex"
