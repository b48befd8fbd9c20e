"""Tasks that wait while agents of different versions come and go."""

import asyncio
import uuid
from contextlib import asynccontextmanager

import pytest

from taskquorum import Agent, AsyncClient
from tests.support.fleet import Fleet

pytestmark = pytest.mark.cluster


class Deploy(Fleet):
    def __init__(self, client):
        super().__init__(client, uuid.uuid4().hex[:8])
        self.ran = []

    @asynccontextmanager
    async def release(self, version, steps, slots=4, prompt=None, **options):
        def note(value):
            self.ran.append(value)

        async def job(ctx, data):
            if data == "child":
                return version
            for name in steps:
                await ctx.step(name, note, prompt or data)
            try:
                await ctx.ask("Go?")
            except asyncio.CancelledError:
                await ctx.step("undo", note, "undone")
                raise
            return await ctx.call(self.task("job", "child")) if data == "parent" else version

        label = version and self.prefix + version
        agent, stop = (
            Agent(list(self.client.link.servers), slots=slots, version=label, strict_replay=True, **options),
            asyncio.Event(),
        )
        agent.add(self.prefix + "job", job)
        serving = asyncio.create_task(agent.serve(stop))
        try:
            yield
        finally:
            stop.set()
            await serving

    async def waiting(self, data=None, **options):
        return (await self.reaches((await self.client.submit(self.task("job", data, **options))).id, "input_required")).id

    async def explained(self, task, words):
        async with asyncio.timeout(30):
            while words not in (why := (await self.client.explain(task))["why"]):
                await asyncio.sleep(0.02)
        return why

    async def counts(self):
        items = (await self.client.versions())["items"]
        return {one["version"][-1]: (one["tasks"], one["bound"]) for one in items if one["version"].startswith(self.prefix)}


@pytest.fixture
async def deploy(shared):
    async with AsyncClient(shared.servers) as client:
        yield Deploy(client)


@pytest.mark.parametrize("old", ["1", ""])
async def test_a_rolling_incompatible_deploy_fails_no_task(deploy, old):
    client = deploy.client
    async with deploy.release(old, ["write"], slots=1):
        tasks = await asyncio.gather(*map(deploy.waiting, range(30)))
        async with deploy.release("2", ["clean", "write"], slots=16):
            await client.submit(deploy.task("job", "child", agent_labels={"taskquorum.version": deploy.prefix + "2"}), wait=True)
            await asyncio.gather(*(client.give_input(task, True) for task in tasks))
            ended = [await client.wait(task, timeout_s=30) for task in tasks]
    assert [task.result for task in ended] == [old] * 30 and sorted(deploy.ran) == list(range(30))
    assert any(task["attempts"] == 3 for task in ended)


async def test_a_task_waits_for_a_version_that_fits(deploy):
    async with deploy.release("1", ["write"]):
        task = await deploy.waiting()
    assert await deploy.counts() == {"1": (1, 0)}
    await deploy.client.give_input(task, True)
    async with deploy.release("2", ["other"]):
        assert "the step 'write'" in await deploy.explained(task, "its version cannot replay")
        assert await deploy.counts() == {"1": (1, 1)}
        async with deploy.release("3", ["write"]):
            assert (await deploy.client.wait(task, timeout_s=30)).result == "3"


@pytest.mark.parametrize(("version", "options"), [("2", {"version_wait_s": 0.3}), ("1", {}), ("", {})])
async def test_a_task_that_no_version_can_replay_fails_and_can_be_retried(deploy, version, options):
    async with deploy.release("1", ["write"]):
        task = await deploy.waiting()
    await deploy.client.give_input(task, True)
    async with deploy.release(version, ["other"], **options):
        assert (await deploy.client.wait(task, timeout_s=30)).error["code"] == "replay_diverged"
    await deploy.client.retry(task)
    async with deploy.release(version, ["write"]):
        assert (await deploy.client.wait(task, timeout_s=30)).succeeded


@pytest.mark.parametrize("label_count", [0, 59])
async def test_a_pinned_task_and_its_child_stay_with_their_version(deploy, label_count):
    labels = {f"label-{number}": "x" for number in range(label_count)}
    async with deploy.release("1", ["write"], pin=True, labels=labels):
        task = await deploy.waiting("parent")
    await deploy.client.give_input(task, True)
    async with deploy.release("2", ["write"], slots=16):
        await deploy.explained(task, "its version is not")
        async with deploy.release("1", ["write"], slots=1, pin=True):
            assert (await deploy.client.wait(task, timeout_s=30)).result == "1"


async def test_the_versions_that_a_client_chose_survive_a_hand_back_and_a_retry(deploy):
    async with deploy.release("1", ["write"]):
        task = await deploy.waiting(agent_labels={"taskquorum.version": f"{deploy.prefix}1|{deploy.prefix}2"})
    await deploy.client.give_input(task, True)
    async with deploy.release("2", ["other"]):
        await deploy.explained(task, "handed back")
    async with deploy.release("3", ["write"]):
        await deploy.explained(task, "its version is not")
        async with deploy.release("1", ["write"]):
            assert (await deploy.client.wait(task, timeout_s=30)).result == "1"
        await deploy.client.retry(task, from_step=1)
        await deploy.explained(task, "its version is not")
        async with deploy.release("2", ["other"]):
            await deploy.reaches(task, "input_required")


@pytest.mark.parametrize(
    ("steps", "successor", "ran", "warnings"),
    [
        (["other"], ["write"], [1, "undone"], []),
        (["other"], ["other"], [1], ["cleanup_skipped"]),
        ([], None, [1, "undone"], ["cleanup_skipped"]),
        (["write"], None, [1, "undone"], []),
    ],
)
@pytest.mark.slow_cases
async def test_a_task_that_is_cancelled_during_a_deploy_cleans_up_or_warns(deploy, steps, successor, ran, warnings):
    async with deploy.release("1", ["write"]):
        task = await deploy.waiting(1)
    async with deploy.release("2", steps):
        await deploy.client.cancel(task, grace_ms=60_000 if "undone" in ran else 5_000)
        await (deploy.explained(task, "handed back") if successor else deploy.reaches(task, "cancelled"))
        async with deploy.release("3", successor):
            ended = await deploy.client.wait(task, timeout_s=30)
    assert (ended.status, deploy.ran, [one["code"] for one in ended.warnings]) == ("cancelled", ran, warnings)


@pytest.mark.parametrize("length", [1, 2_000])
async def test_a_version_that_only_notes_a_changed_input_does_not_pin_the_task(deploy, length):
    options = {"record_inputs": True, "version_wait_s": 0}
    async with deploy.release("1", ["draft"], prompt="a" * length, **options):
        task = await deploy.waiting()
    async with deploy.release("2", ["draft"], prompt="b" * length, pin=True, **options):
        await deploy.client.give_input(task, True)
        await deploy.reaches(task, "failed")
    ((path, _, old, new, _),) = (await deploy.client.history(task)).journal["notes"]["mismatch"]["differences"]
    assert (path, old[0], new[0]) == ("args[0]", "a", "b")
    async with deploy.release("1", ["draft"], prompt="a" * length, **options):
        await deploy.client.retry(task)
        assert (await deploy.reaches(task, "completed")).result == "1"
