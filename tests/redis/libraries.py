"""redis-py and Django with their default settings. Takes the addresses of a cluster's nodes."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
import redis
from django.conf import settings
from django.core.cache import caches

URLS = [f"redis://{address}/4" for address in sys.argv[1:]]


def pipeline():
    pipe = redis.from_url(URLS[0]).pipeline()
    pipe.set("name", "Ada").incr("visits").expire("visits", 60, nx=True).hset("user", "id", 7)
    pipe.zadd("scores", {"a": 1}).zrange("scores", 0, -1).mget("name", "visits").sadd("name", "x")
    *replies, error = pipe.delete("name", "scores", "none").incr("user").execute(raise_on_error=False)
    assert replies[:7] == [True, 1, True, 1, 1, [b"a"], [b"Ada", b"1"]], replies
    assert "WRONGTYPE" in str(replies[7]) and "WRONGTYPE" in str(error), (replies, error)
    assert replies[8] == 2, replies


def transaction():
    def transfer(pipe):
        source, target = int(pipe.get("source") or 0), int(pipe.get("target") or 0)
        pipe.multi()
        pipe.set("source", source - 1).set("target", target + 1)

    def transfers(url):
        client = redis.from_url(url)
        for _ in range(20):
            client.transaction(transfer, "source", "target")

    with ThreadPoolExecutor(len(URLS)) as pool:
        list(pool.map(transfers, URLS))
    total = 20 * len(URLS)
    balances = redis.from_url(URLS[-1]).mget("source", "target")
    assert [int(it) for it in balances] == [-total, total], balances


def django_cache():
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": URLS[0]}})
    django.setup()
    cache, values = caches["default"], {f"key{n}": {"n": n} for n in range(200)}
    assert cache.set_many(values, timeout=600) == []
    assert cache.get_many(values) == values
    assert 0 < redis.from_url(URLS[-1]).ttl(cache.make_key("key199")) <= 600
    cache.delete_many(values)
    assert cache.get_many(values) == {}


for case in (pipeline, transaction, django_cache):
    case()
    print("passed:", case.__name__)
