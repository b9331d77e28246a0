"""Moves a connection away from a server that cannot serve it. `nc` is nats-py's client, or a stand-in for it."""

import asyncio
from typing import Any

from ._transport import Delivery, cut_off

# A connection moves at most this often, because a cluster without a quorum gives it a reason to move all the time.
MOVE_INTERVAL = 0.25

_moves: dict[int, asyncio.Task[None]] = {}  # by the id of the connection


def require_movable(nc: Any) -> None:
    if not hasattr(nc, "force_reconnect"):
        raise ValueError("switch_servers needs a nats-py that has force_reconnect; run: pip install --upgrade nats-py")
    if not nc.options["allow_reconnect"]:
        raise ValueError("switch_servers needs a connection that reconnects; remove its option allow_reconnect=False")


async def leave_if_cut_off(nc: Any, reply: Delivery) -> None:
    """Reconnect if the reply says that other servers may serve what this one cannot."""
    if not cut_off(reply):
        return
    if id(nc) not in _moves:
        _moves[id(nc)] = asyncio.create_task(_move(nc))
        _moves[id(nc)].add_done_callback(lambda _: _moves.pop(id(nc)))
    await asyncio.shield(_moves[id(nc)])


async def _move(nc: Any) -> None:
    # nats-py shuffles its servers before it reconnects, and would often return to this one.
    ordered = nc.options["dont_randomize"]
    nc.options["dont_randomize"] = True
    try:
        await nc.force_reconnect()
        await asyncio.sleep(MOVE_INTERVAL)
    finally:
        nc.options["dont_randomize"] = ordered
