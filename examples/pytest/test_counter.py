"""A test that uses the fixture of conftest.py."""

import asyncio

import cleatkv


def test_counter(cleat_url: str) -> None:
    async def count() -> list[int]:
        async with cleatkv.connect(cleat_url) as client:
            visits = await client.bucket("visits", create=True)
            return [await visits.increment("home") for _ in range(3)]

    assert asyncio.run(count()) == [1, 2, 3]
