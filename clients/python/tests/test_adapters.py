"""The adapters for Django and limits. test/clients runs the Django example through the faults of a cluster."""

import asyncio
import json
import os
import pickle
import subprocess
import time
import unittest
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import limits
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import CacheKeyWarning, caches
from django.test import override_settings
from relay import Relay, Server, wait_until

import cleatkv
import cleatkv.limits
from cleatkv._adapter import parse_location

ODD_KEYS = "", "user:42", "a b\n", "*.>", "ü", "\ud800", "x" * 5000, "x" * 5001

settings.configure(SECRET_KEY="test")


def tool(*args, url=None):
    login = ["--server", url] if url else ["--user", "admin", "--password", "pw"]
    return subprocess.run([os.environ["CLEAT"], *args, *login], check=True, capture_output=True, text=True).stdout


class AdapterTest(unittest.TestCase):
    def setUp(self):
        self.relay, self.name = Relay(self), uuid.uuid4().hex
        self.location = f"admin:pw@{self.relay.url}/{self.name}"

    def assert_one_request(self, call):
        before = self.relay.requests()
        result = call()
        self.assertEqual(self.relay.requests() - before, 1)
        return result


class DjangoTest(AdapterTest):
    def setUp(self):
        super().setUp()
        self.cache = self.configure(self.location)
        self.enterContext(warnings.catch_warnings(action="ignore", category=CacheKeyWarning))

    def configure(self, location, **options):
        backend = {"BACKEND": "cleatkv.django.Cache", "LOCATION": location, "OPTIONS": options}
        self.enterContext(override_settings(CACHES={"default": backend}))
        return caches["default"]

    def remaining(self, key):
        return self.cache._store.use(lambda b: b.ttl(self.cache._name(key, None)))

    def test_any_key_and_value(self):
        values = [None, True, 0, -5, 2**70, 1.5, "7", b"\x80", Decimal(1), {"a": [1]}]
        for key, value in zip([*ODD_KEYS, "y", "z"], values, strict=True):
            self.cache.set(key, value)
        for key, value in zip([*ODD_KEYS, "y", "z"], values, strict=True):
            found = self.assert_one_request(lambda key=key: self.cache.get(key, "default"))
            self.assertEqual((type(found), found), (type(value), value))
        self.assertEqual(self.cache.get("user:42", "default", version=2), "default")

    def test_timeouts(self):
        cache = self.cache
        cases = (0.01, 0, 1), (99.1, 80, 100), ("60", 40, 60), (1e30, 1e9, 1e10), (None, 1e10, float("inf"))
        for timeout, low, high in cases:
            cache.set("k", 1, timeout)
            self.assertTrue(low < (self.remaining("k") or 1) <= high, timeout)
        self.assertTrue(self.assert_one_request(lambda: cache.touch("k")))
        self.assertAlmostEqual(self.remaining("k"), 280, delta=20)
        self.assertTrue(cache.touch("k", None))
        self.assertEqual((self.remaining("k"), cache.add("k", 2, 0), cache.add("k", 2)), (float("inf"), False, False))
        for expire in lambda: cache.set("k", 1, 0), lambda: cache.touch("k", -1), lambda: cache.set_many({"k": 1}, 0):
            cache.set("k", 1)
            expire()
            self.assertEqual([cache.has_key("k"), cache.touch("k"), cache.touch("k", None)], [False] * 3)

    def test_counters_are_atomic_and_keep_their_deadline(self):
        async def count():
            return await asyncio.gather(*(self.cache.aincr("n") for _ in range(10)))

        self.assertRaises(ValueError, self.cache.incr, "n")
        self.cache.set("n", 0, 100)
        before = self.remaining("n")
        self.assertEqual(sorted(asyncio.run(count())), list(range(1, 11)))
        self.assertEqual(self.assert_one_request(lambda: self.cache.decr("n", 3)), 7)
        self.assertLess(self.remaining("n"), before)

    def test_many_and_delete(self):
        cache, values = self.cache, {f"k:{i}": i for i in range(1500)}
        self.assertEqual(cache.set_many(values), [])
        self.assertEqual(cache.get_many([*values, "missing"]), values)
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sum(pool.map(cache.delete, ["k:0"] * 8)), 1)
        cache.delete_many(list(values)[:1400])
        self.assertEqual(len(cache.get_many(values)), 100)
        cache.clear()
        self.assertEqual(cache.get_many(values), {})
        tool("kv", "del", self.name, "--force")
        self.assertTrue(cache.add("k", 1))

    def test_bucket_has_no_retention_window(self):
        url = Server(self, 'kv { buckets: [{ match: "*", retain: 168h, compact_after: 24h }] }').url
        self.configure(url).set("k", 1)
        with cleatkv.sync.connect(url) as client:
            client.bucket("plain", create=True)
        info = {name: tool("kv", "info", name, "-o", "json", url=url) for name in ("django", "plain")}
        self.assertIn("168h", info["plain"])
        self.assertNotIn("168h", info["django"])
        self.assertIn("1h", json.dumps(info["django"]))

    def login(self):
        session = SessionStore()
        session["user"] = "ada"
        session.save()
        return session.session_key

    def test_outage_is_not_a_logout(self):
        cache = self.configure(self.location, timeout=1)
        key = self.login()
        stale = SessionStore(key)
        stale["visits"] = 1
        self.relay.hung = True
        session, began = SessionStore(key), time.monotonic()
        with self.assertRaises(cleatkv.Timeout) as raised:
            session.get("user")
        self.assertNotIn(key, str(raised.exception))
        self.assertLess(time.monotonic() - began, 2.5)
        self.assertEqual(session.session_key, key)
        self.assertRaises(cleatkv.Timeout, pickle.dumps, session._session)
        self.assertRaises(cleatkv.Timeout, stale.save)
        self.assertRaises(cleatkv.Timeout, cache.get, "django.contrib.sessions.cached_db" + key)
        self.relay.hung = False
        self.assertEqual(
            wait_until(lambda: isinstance(data := SessionStore(key).load(), dict) and data), {"user": "ada"}
        )

    def test_slow_save_does_not_undo_a_logout(self):
        key = SessionStore(self.login()).cache_key
        other = caches.create_connection("default")
        self.cache.get(key)
        other.set(key, {"user": "grace"})
        self.cache.set(key, {"user": "ada", "visits": 1})
        self.assertEqual(self.cache.get(key)["visits"], 1)
        other.delete(key)
        self.assertRaises(UpdateError, self.cache.set, key, {"user": "ada"})
        self.assertIsNone(self.cache.get(key))

    def test_backends_share_their_sockets(self):
        for _ in range(5):
            caches.create_connection("default").get("k")
        self.assertEqual(self.relay.connections, 1)

    def test_settings(self):
        self.assertRaisesRegex(TypeError, "CLIENT_CLASS", self.configure, self.location, CLIENT_CLASS="redis")
        self.assertEqual(parse_location("cleat://u:p@a:1, nats://b:2/1", "d"), (("u:p@a:1", "nats://b:2"), "1"))
        self.assertEqual(parse_location(["nats://a", "wss://b/path"], "d"), (("nats://a", "wss://b/path"), "d"))


class LimitsTest(AdapterTest):
    def limiter(self, **options):
        storage = limits.storage.storage_from_string(f"cleat://{self.location}", **options)
        return limits.strategies.FixedWindowRateLimiter(storage)

    def test_limit(self):
        limiter, limit = self.limiter(), limits.parse("5/hour")
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sum(pool.map(lambda _: limiter.hit(limit, "2001:db8::1"), range(40))), 5)
        reset, remaining = limiter.get_window_stats(limit, "2001:db8::1")
        self.assertEqual((round((reset - time.time()) / 3600), remaining), (1, 0))
        limiter.clear(limit, "2001:db8::1")
        for key in *ODD_KEYS, "2001:db8::1":
            self.assertTrue(self.assert_one_request(lambda key=key: limiter.hit(limit, key, cost=5)))
        self.assertEqual(limiter.storage.reset(), len(ODD_KEYS) + 1)
        self.assertTrue(limiter.test(limit, "user:42") and limiter.storage.check())

    def test_client_that_keeps_retrying_is_admitted_again(self):
        limiter, limit = self.limiter(), limits.parse("1/second")
        self.assertTrue(limiter.hit(limit))
        wait_until(lambda: limiter.hit(limit))

    def test_outage(self):
        self.relay.hung = True
        limiter = self.limiter(timeout=0.2, wrap_exceptions=True)
        self.assertRaises(limits.errors.StorageError, limiter.hit, limits.parse("1/second"))
        self.assertFalse(limiter.storage.check())
