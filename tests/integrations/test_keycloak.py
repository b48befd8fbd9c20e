"""Signs in through a real Keycloak in a real browser. `make test-keycloak` downloads Keycloak and runs these tests."""

import json
import os
from pathlib import Path

import httpx
import pytest

from taskquorum import Agent, Client, Task
from tests.support.archives import unpack
from tests.support.browser import Watched, browser
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
DOWNLOAD = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "taskquorum" / "keycloak"
ADMIN, SECRET = "0123456789abcdef" * 4, "s3cret: +/%"


def user(name, roles, is_verified=True):
    names = {"username": name, "firstName": name, "lastName": "Doe", "email": f"{name}@example.org"}
    credentials = [{"type": "password", "value": name}]
    return names | {"enabled": True, "emailVerified": is_verified, "realmRoles": roles, "credentials": credentials}


def realm(redirect_url):
    client = {"secret": SECRET, "redirectUris": [redirect_url], "attributes": {"pkce.code.challenge.method": "S256"}}
    config = {"claim.name": "realm_access.roles", "multivalued": "true", "id.token.claim": "true"}
    mapper = {"name": "roles", "protocol": "openid-connect", "protocolMapper": "oidc-usermodel-realm-role-mapper"}
    return {
        "realm": "company",
        "enabled": True,
        "roles": {"realm": [{"name": "support"}, {"name": "sales"}]},
        "clients": [client | {"clientId": "taskquorum", "protocolMappers": [mapper | {"config": config}]}],
        "users": [user("dana", ["support"]), user("sam", ["sales"]), user("una", ["support"], is_verified=False)],
    }


@pytest.fixture(scope="module")
def site(only_loopback, tmp_path_factory):
    """Yields the node, a client of Keycloak's administration API for the realm, and the browser."""
    folder, cluster = tmp_path_factory.mktemp("keycloak"), Cluster(1)
    (node,) = cluster.nodes.values()
    unpack(next(DOWNLOAD.glob("*.tar.gz")), folder)
    (home,) = folder.glob("keycloak-*")
    (home / "data" / "import").mkdir(parents=True)
    (home / "data" / "import" / "company-realm.json").write_text(json.dumps(realm(f"{node.url}/ui/")))
    (folder / "secret").write_text(SECRET)
    with held_ports(1) as (port,), httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60) as keycloak:
        options = ["--http-host=127.0.0.1", f"--http-port={port}", "--import-realm"]
        options += ["--bootstrap-admin-username=admin", "--bootstrap-admin-password=admin"]
        process = Process([str(home / "bin" / "kc.sh"), "start-dev", *options], folder / "log")
        process.start()
        try:
            until(lambda: "Listening on" in process.log.read_text() or not process.alive, "Keycloak starts", 400)
            assert process.alive, process.log_tail()
            until(lambda: keycloak.get("/realms/company").is_success, "the realm exists", 120)
            cluster.configure(
                f'admin_token = "{ADMIN}"\noidc_issuer = "http://127.0.0.1:{port}/realms/company"\n'
                f'oidc_client_id = "taskquorum"\noidc_client_secret_file = "{folder / "secret"}"\n'
                f'oidc_redirect_url = "{node.url}/ui/"\noidc_roles_claim = "realm_access.roles"\n'
                '[oidc_roles]\nsupport = { scopes = ["read", "submit"], tenant = "acme" }\n'
            )
            node.token = ADMIN
            with cluster, browser() as chromium:
                yield node, keycloak, chromium
        finally:
            process.kill()


def administer(keycloak, method, path, body=None):
    login = {"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": "admin"}
    token = keycloak.post("/realms/master/protocol/openid-connect/token", data=login).json()["access_token"]
    headers = {"Authorization": f"Bearer {token}"}
    return keycloak.request(method, f"/admin/realms/company{path}", json=body, headers=headers).raise_for_status()


def sign_in(site, name, at_provider=lambda page: None):
    node, _, chromium = site
    watched = Watched(chromium, node.url)
    page = watched.page
    page.set_default_timeout(60_000)
    page.goto(f"{node.url}/ui/#/inbox")
    page.get_by_role("button", name="Sign in").click()
    page.locator("#username").fill(name)
    page.locator("#password").fill(name)
    at_provider(page)
    page.keyboard.press("Enter")
    return watched


async def refund(ctx, order):
    return await ctx.ask(f"Refund {order}?", schema={"type": "boolean"})


def test_a_person_approves_under_their_own_name_and_their_code_works_once(site):
    node, bodies = site[0], []
    agent = Agent(node.url, token=ADMIN, drain_grace_s=0)
    agent.add("refund", refund)
    with agent_in_thread(agent), Client(node.url, token=ADMIN) as client:
        task = client.submit(Task("refund", "order 7", tenant="acme"))
        page = sign_in(site, "dana", lambda page: page.on("request", lambda sent: bodies.append(sent.post_data or ""))).page
        page.get_by_role("button", name="Yes", exact=True).click()
        assert client.wait(task.id).result is True
        assert client.steps(task.id)[0]["answered_by"]["person"] == "dana@example.org"
    (exchange,) = (body for body in bodies if '"verifier"' in body)
    assert node.call("POST", "/sign-in", exchange.encode()).body["code"] == "sign_in_failed"


@pytest.mark.parametrize(("name", "message"), [("sam", "has no role in this cluster"), ("una", "has not verified")])
def test_a_person_without_a_role_or_a_verified_address_is_refused(site, name, message):
    sign_in(site, name).see(message, "dialog")


def test_a_wrong_state_is_refused(site):
    def change_state(page):
        script = "const key = 'taskquorum.sign-in'; sessionStorage[key] = sessionStorage[key]?.replace('\"state\":\"', '$&x')"
        page.add_init_script(f"if (location.search.includes('code=')) {{ {script} }}")

    sign_in(site, "dana", change_state).see("was not started in this tab", "dialog")


def test_a_rotated_key_is_used_at_once(site):
    keycloak, keys = site[1], "org.keycloak.keys.KeyProvider"
    sign_in(site, "dana").see("dana@example.org", "#person")
    (old,) = (one for one in administer(keycloak, "GET", f"/components?type={keys}").json() if one["name"] == "rsa-generated")
    new = {"name": "next", "providerId": "rsa-generated", "providerType": keys, "parentId": old["parentId"]}
    administer(keycloak, "POST", "/components", new | {"config": {"priority": ["200"]}})
    administer(keycloak, "DELETE", f"/components/{old['id']}")
    sign_in(site, "dana").see("dana@example.org", "#person")


def test_a_token_for_a_foreign_audience_is_refused(site):
    keycloak = site[1]
    (client,) = administer(keycloak, "GET", "/clients?clientId=taskquorum").json()
    config = {"claim.name": "aud", "claim.value": "another-app", "id.token.claim": "true"}
    mapper = {"name": "aud", "protocol": "openid-connect", "protocolMapper": "oidc-hardcoded-claim-mapper", "config": config}
    created = administer(keycloak, "POST", f"/clients/{client['id']}/protocol-mappers/models", mapper)
    try:
        sign_in(site, "dana").see("the ID token", "dialog")
    finally:
        administer(keycloak, "DELETE", created.headers["location"].partition("/company")[2])
