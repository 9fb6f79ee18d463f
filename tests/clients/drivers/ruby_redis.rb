# Drives redis-rb.
require "redis"

password, *ports = ARGV
nodes = ports.map { |port| "redis://127.0.0.1:#{port}" }
client, reader = [false, true].map { |replica| Redis.new(cluster: nodes, password:, replica:, timeout: 2) }
$stdout.sync = true

$stdin.each_line do |line|
  operation, key, value = line.split
  result =
    case operation
    when "get" then client.get(key)
    when "replica_get" then reader.get(key)
    when "set" then client.set(key, value)
    when "set_for_10_ms" then client.set(key, value, px: 10)
    when "incr" then client.incr(key)
    when "incr_both" then client.multi { |multi| [key, value].each { |counter| multi.incr(counter) } }
    when "save_session" then [client.hset(key, "user", value), client.expire(key, 86_400)]
    when "load_session" then client.hgetall(key)["user"]
    when "lock" then client.set(key, value, nx: true, ex: 3) ? 1 : 0
    when "unlock" then client.eval(File.read("unlock.lua"), [key], [value])
    end
  puts "ok #{Array(result).join(" ")}"
rescue StandardError => e
  puts "error #{e.inspect.tr("\n", " ")}"
end
