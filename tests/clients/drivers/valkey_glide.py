"""Drives valkey-glide."""

import sys
from pathlib import Path

import glide_sync as glide
from lines import serve

password, *ports = sys.argv[1:]
glide.Logger.set_logger_config(glide.LogLevel.OFF)
client, reader = (
    glide.GlideClusterClient.create(
        glide.GlideClusterClientConfiguration(
            [glide.NodeAddress("127.0.0.1", int(port)) for port in ports],
            credentials=glide.ServerCredentials(password),
            request_timeout=2000,
            read_from=source,
        )
    )
    for source in (glide.ReadFrom.PRIMARY, glide.ReadFrom.PREFER_REPLICA)
)
unlock = glide.Script(Path("unlock.lua").read_text())


def set_new(key: str, value: str, milliseconds: int) -> int:
    expiry = glide.ExpirySet(glide.ExpiryType.MILLSEC, milliseconds)
    return int(client.set(key, value, glide.ConditionalChange.ONLY_IF_DOES_NOT_EXIST, expiry) is not None)


serve(
    get=lambda key, _: client.get(key),
    replica_get=lambda key, _: reader.get(key),
    set=client.set,
    set_for_10_ms=lambda key, value: set_new(key, value, 10),
    incr=lambda key, _: client.incr(key),
    incr_both=lambda first, second: client.exec(glide.ClusterBatch(is_atomic=True).incr(first).incr(second), True),
    save_session=lambda key, user: [client.hset(key, {"user": user}), client.expire(key, 86400)],
    load_session=lambda key, _: client.hgetall(key).get(b"user"),
    lock=lambda key, token: set_new(key, token, 3000),
    unlock=lambda key, token: client.invoke_script(unlock, [key], [token]),
)
