"""Drives redis-py. The first argument is the RESP version."""

import sys

import redis
from lines import serve

protocol, password, *ports = sys.argv[1:]
client, reader = (
    redis.RedisCluster(
        startup_nodes=[redis.cluster.ClusterNode("127.0.0.1", int(port)) for port in ports],
        password=password,
        protocol=int(protocol),
        socket_timeout=2,
        read_from_replicas=replicas,
    )
    for replicas in (False, True)
)


def incr_both(first: str, second: str) -> object:
    # Before version 6, only a single-node connection supports transactions, and it does not follow redirects.
    client.exists(first)
    owner = client if redis.VERSION[0] >= 6 else client.get_redis_connection(client.get_node_from_key(first))
    return owner.pipeline(transaction=True).incr(first).incr(second).execute()


serve(
    get=lambda key, _: client.get(key),
    replica_get=lambda key, _: reader.get(key),
    set=client.set,
    set_for_10_ms=lambda key, value: client.set(key, value, px=10),
    incr=lambda key, _: client.incr(key),
    incr_both=incr_both,
    save_session=lambda key, user: client.pipeline().hset(key, "user", user).expire(key, 86400).execute(),
    load_session=lambda key, _: client.hgetall(key).get(b"user"),
    lock=lambda key, token: int(client.lock(key, timeout=3).acquire(blocking=False, token=token)),
    unlock=lambda key, token: client.lock(key).do_release(token),
)
