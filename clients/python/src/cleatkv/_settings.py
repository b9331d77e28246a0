"""The settings of a new bucket."""

from typing import Any, Literal, TypedDict

from ._values import NANOSECONDS, Duration, int64, seconds, ttl_seconds

HISTORY_MAX, REPLICAS_MAX = 64, 5
COMPACT_AFTER = 24 * 3600  # as in a cluster from "cleat init"


class BucketSettings(TypedDict, total=False):
    """These are the flags of `cleat kv add`. 0 turns `retain` or `compact_after` off, despite the servers' defaults."""

    history: int
    ttl: Duration
    max_bytes: int
    storage: Literal["file", "rocksdb", "memory"]
    replicas: int
    retain: Duration
    compact_after: Duration


def stream_config(name: str, settings: BucketSettings) -> dict[str, Any]:
    """Return the configuration of a bucket that allows TTLs, and removes its delete markers."""
    if unknown := settings.keys() - BucketSettings.__optional_keys__:
        raise TypeError(f"bucket() got an unexpected keyword argument {min(unknown)!r}")
    history, storage = int64(settings.get("history", 1), "history"), settings.get("storage", "file")
    if not 1 <= history <= HISTORY_MAX:
        raise ValueError(f"invalid history {history}: use 1 to {HISTORY_MAX} revisions")
    if storage not in ("file", "rocksdb", "memory"):
        raise ValueError(f"invalid storage {storage!r}: use file, rocksdb or memory")
    metadata = {"cleat.compact_after": _period(settings.get("compact_after", COMPACT_AFTER), "compact_after")}
    if "retain" in settings:
        metadata["cleat.retain"] = _period(settings["retain"], "retain")
    if storage == "rocksdb":
        metadata["cleat.storage"] = storage
    config = {
        "name": f"KV_{name}",
        "subjects": [f"$KV.{name}.>"],
        "max_msgs_per_subject": history,
        "storage": "memory" if storage == "memory" else "file",
        "num_replicas": 1,  # A cluster takes this for its default.
        "discard": "new",
        "deny_delete": True,
        "allow_direct": True,
        "allow_rollup_hdrs": True,
        "allow_msg_ttl": True,
        "subject_delete_marker_ttl": NANOSECONDS,
        "metadata": metadata,
    }
    if "replicas" in settings:
        if not 1 <= int64(settings["replicas"], "replicas") <= REPLICAS_MAX:
            raise ValueError(f"invalid replicas {settings['replicas']}: use 1 to {REPLICAS_MAX}")
        config["num_replicas"] = settings["replicas"]
        if settings["replicas"] == 1:
            metadata["cleat.replicas_asked"] = ""  # This makes the count exact.
    if "ttl" in settings:
        config["max_age"] = ttl_seconds(settings["ttl"]) * NANOSECONDS
    if "max_bytes" in settings:
        if int64(settings["max_bytes"], "max_bytes") < 1:
            raise ValueError(f"invalid max_bytes {settings['max_bytes']}: use a positive number, or omit it")
        config["max_bytes"] = settings["max_bytes"]
    return config


def _period(duration: Duration, what: str) -> str:
    """Return a duration as the tool writes it, or "" for 0."""
    if seconds(duration) == 0:
        return ""
    whole = ttl_seconds(duration, what)
    return f"{whole // 3600}h" if whole % 3600 == 0 else f"{whole}s"
