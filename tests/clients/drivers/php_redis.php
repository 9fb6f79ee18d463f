<?php
// Drives phpredis. It reconnects after an error, as the next request to a PHP application would.

function connect(int $failover): RedisCluster
{
    global $argv;
    $nodes = array_map(fn($port) => "127.0.0.1:$port", array_slice($argv, 2));
    $client = new RedisCluster(null, $nodes, 2, 2, false, $argv[1]);
    $client->setOption(RedisCluster::OPT_SLAVE_FAILOVER, $failover);
    return $client;
}

while ($line = fgets(STDIN)) {
    [$operation, $key, $value] = explode(" ", trim($line));
    try {
        $client ??= connect(RedisCluster::FAILOVER_NONE);
        $reader ??= connect(RedisCluster::FAILOVER_DISTRIBUTE);
        $result = match ($operation) {
            "get" => $client->get($key),
            "replica_get" => $reader->get($key),
            "set" => $client->set($key, $value) ?: null,
            "set_for_10_ms" => $client->psetex($key, 10, $value),
            "incr" => $client->incr($key) ?: null,
            "incr_both" => array_filter($client->multi()->incr($key)->incr($value)->exec()) ?: null,
            "save_session" => $client->hMSet($key, ["user" => $value]) && $client->expire($key, 86400) ?: null,
            "load_session" => $client->hGetAll($key)["user"] ?? "",
            "lock" => $client->set($key, $value, ["nx", "ex" => 3]),
            "unlock" => $client->eval(file_get_contents("unlock.lua"), [$key, $value], 1),
        };
        // phpredis does not throw for most errors. It returns the same value as for a missing key.
        $error = $client->getLastError() ?? $reader->getLastError();
        if ($error || $result === null) {
            throw new RuntimeException($error ?? "failed");
        }
        echo "ok ", implode(" ", (array) $result), "\n";
    } catch (Throwable $error) {
        echo "error ", strtr($error->getMessage(), "\r\n", "  "), "\n";
        $client = $reader = null;
    }
}
