#!/usr/bin/env bash
# Runs Redis client libraries against three nodes that are killed, paused and restarted. Needs Python 3.15, Node.js 26 and the
# Debian packages below, which it installs if it runs as root. The other libraries are installed under target/.
# Usage: scripts/server/clients.sh [--help]
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
libraries=$root/target/clients
debian=(redis-tools php-cli php-redis ruby ruby-redis)

if [[ ${1:-} != --help ]]; then
    if ! dpkg -s "${debian[@]}" &>/dev/null; then
        ((EUID == 0)) || { echo "first run: sudo apt-get install ${debian[*]}" >&2; exit 2; }
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends "${debian[@]}"
    fi
    for package in redis-py-5:redis==5.3.1 redis-py-8:redis==8.2.1 valkey-glide:valkey-glide-sync==2.7.0; do
        bash "$root/scripts/venv.sh" "$libraries/python/${package%:*}" "${package#*:}"
    done
    npm install --silent --ignore-scripts --prefix "$libraries" ioredis@6.2.0 redis@6.4.0
fi
exec python3 -B "$root/tests/clients/faults.py" "$@"
