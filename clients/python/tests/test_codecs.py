"""Seeded properties of the key encoding and of the protocol's parser. They need no server."""

import json
import pickle
import random
import unittest
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

import cleat_lock
import cleatkv
from cleatkv._layers import WebSocket
from cleatkv._login import VERSION
from cleatkv._wire import Wire

VECTORS = next(path for parent in Path(__file__).parents if (path := parent / "testdata/key-vectors.json").exists())


def pieces(rng, data):
    at = 0
    while at < len(data):
        size = rng.choice([1, 2, 7, 100, 70_000])
        yield data[at : at + size]
        at += size


class KeyTest(unittest.TestCase):
    def test_vectors(self):
        vectors = json.loads(VECTORS.read_text())
        for parts, key in vectors["keys"]:
            self.assertEqual((cleatkv.key(*parts), cleatkv.key_parts(key)), (key, parts))
        for key in vectors["not_encoded"]:
            self.assertRaises(ValueError, cleatkv.key_parts, key)

    def test_any_strings(self):
        rng = random.Random(1)
        for _ in range(2000):
            alphabet = [*"a.=*> \n_3Dü😀", "_cleat"]
            parts = ["".join(rng.choices(alphabet, k=rng.randrange(4))) for _ in range(rng.randint(1, 3))]
            key = cleatkv.key(*parts)
            self.assertRegex(key, r"\A[-/=\w]+(\.[-/=\w]+)*\Z")
            self.assertEqual(cleatkv.key_parts(key), parts)

    def test_other_types(self):
        self.assertEqual(cleatkv.key("user", 42, b"\xff"), "user.42.=FF")
        for parts in (1.5,), (True,), (None,), (), ("\ud800",):
            self.assertRaises((TypeError, ValueError), cleatkv.key, *parts)


class WireTest(unittest.TestCase):
    def test_any_split_of_the_stream(self):
        rng = random.Random(1)
        for _ in range(200):
            stream, expected = b"", []
            for number in range(rng.randrange(8)):
                data = rng.choice([b"", b"\r\nMSG a 0 1\r\n", rng.randbytes(rng.choice([5, 200, 70_000]))])
                reply, headers = rng.choice(["", "7", "$JS.ACK.1"]), rng.choice([{}, {"Name": "a: b"}])
                block = b"NATS/1.0\r\nName: a: b\r\n\r\n" if headers else b""
                sizes = f"{len(block)} " * bool(block) + str(len(block) + len(data))
                line = f"{'H' * bool(block)}MSG s.{number} 0 {reply + ' ' if reply else ''}{sizes}\r\n"
                stream += rng.choice([b"", b"PONG\r\n", b"+OK\r\n"]) + line.encode() + block + data + b"\r\n"
                expected.append((f"s.{number}", reply, data, headers, b"0"))
            wire = Wire()
            if rng.random() < 0.5:
                wire.layers.append(WebSocket("host", "/"))
                stream = b"HTTP/1.1 101 OK\r\n\r\n" + b"".join(self.frame(rng, piece) for piece in pieces(rng, stream))
            self.assertEqual([delivery for piece in pieces(rng, stream) for delivery in wire.feed(piece)], expected)
            self.assertIsNone(wire.failure)

    def frame(self, rng, data):
        size = len(data)
        length = bytes([size]) if size < 126 else b"\x7f" + size.to_bytes(8)
        return rng.choice([b"", b"\x89\x02hi"]) + b"\x82" + length + data

    def test_replies_before_an_error_are_kept(self):
        for end in b"-ERR 'Slow Consumer'\r\n", b"HTTP/1.1 400 Bad Request\r\n", b"INFO {\r\n", bytes(2 << 20):
            wire = Wire()
            self.assertEqual([delivery.data for delivery in wire.feed(b"MSG a 0 1\r\nv\r\n" + end)], [b"v"])
            self.assertIsNotNone(wire.failure)


class PackageTest(unittest.TestCase):
    def test_errors_have_their_public_names(self):
        self.assertIs(cleat_lock.LockTimeout, cleatkv.Timeout)
        self.assertEqual(repr(cleatkv.Unsupported), "<class 'cleatkv.Unsupported'>")
        self.assertIs(type(pickle.loads(pickle.dumps(cleatkv.Timeout("late")))), cleatkv.Timeout)

    def test_version(self):
        try:
            self.assertEqual(VERSION, version("cleatkv"))
        except PackageNotFoundError:
            self.assertIn(f'version = "{VERSION}"', (Path(__file__).parents[1] / "pyproject.toml").read_text())
