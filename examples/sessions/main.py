"""Renews the login sessions in its arguments, and never brings back one that has ended."""

import asyncio
import os
import sys

import cleatkv


async def renew(sessions: cleatkv.Bucket, session: str) -> bytes | None:
    try:
        return await sessions.touch(session)
    except ValueError:  # The cookie is not a valid key.
        return None


async def main() -> None:
    async with cleatkv.connect(os.environ.get("NATS_URL", "127.0.0.1:4222")) as client:
        sessions = await client.bucket("sessions")
        for session in sys.argv[1:]:
            print("Python:", session, await renew(sessions, session))


asyncio.run(main())
