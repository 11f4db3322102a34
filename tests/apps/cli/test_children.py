"""The requests of `trimaran ls`: what they find, and what they cost a server that counts keys one by one."""

from bisect import bisect_left
from unittest.mock import patch

import trio
from hypothesis import given
from hypothesis import strategies as st

from trimaran_cli.ctl import children
from trimaran_client.data.values import KeyValue, RangePage


class Index:
    def __init__(self, keys):
        self.keys = sorted(keys)
        self.requests = self.counted = self.sent = 0

    async def range(self, request):
        assert request.keys_only
        assert request.revision == (7 if self.requests else 0)
        first = bisect_left(self.keys, request.key)
        count = (len(self.keys) if request.end == b"\0" else bisect_left(self.keys, request.end)) - first
        kvs = tuple(map(KeyValue, self.keys[first : first + min(count, request.limit)]))
        self.requests += 1
        self.counted += count
        self.sent += len(kvs)
        return RangePage(kvs=kvs, count=count, more=count > len(kvs), revision=6 + self.requests)

    async def names(self, prefix, separator):
        reader, names = children.Children(self, prefix, separator), []
        while page := await reader.next_page():
            names += [child.name for child in page]
        return names


def words(shortest, longest):
    return st.lists(st.sampled_from(b"\0/0\xff"), min_size=shortest, max_size=longest).map(bytes)


@given(st.sets(words(1, 5), min_size=20), words(0, 2), words(1, 2))
def test_each_child_is_listed_once_in_order(keys, prefix, separator):
    rests = [key[len(prefix) :] for key in keys if key.startswith(prefix)]
    expected = sorted({prefix + b"".join(rest.partition(separator)[:2]) for rest in rests})
    index = Index(keys)
    with patch.multiple(children, _PAGE_KEYS_MIN=1, _PAGE_KEYS_MAX=2, _COUNT_MAX=1):
        assert trio.run(index.names, prefix, separator) == expected
    assert index.requests <= 2 * len(expected) + 1


def test_descendants_are_neither_sent_nor_counted_for_each_child():
    index = Index(b"/app/%03d/%d" % (folder, n) for folder in range(1000) for n in range(200))
    assert len(trio.run(index.names, b"/app/", b"/")) == 1000
    assert index.sent <= 16 * 1000
    assert index.counted < 20 * len(index.keys)  # 500 times, if each request ended at the end of the prefix


def test_plain_keys_are_read_in_large_pages():
    index = Index(b"%05d" % n for n in range(20_000))
    assert trio.run(index.names, b"", b"/") == index.keys
    assert index.requests < 50
