#!/usr/bin/env bash
# Drives redis-cli. After an error it switches to the next node.
export REDISCLI_AUTH=$1
shift

# Sends each argument as a line, and prints the last reply. Fails if any reply is an error.
send() {
    local replies
    replies=$(printf '%s\n' "$@" | timeout 3 redis-cli -c --csv -h 127.0.0.1 -p "$port" 2>&1) || return
    if [[ $replies =~ ERROR|Error|Could\ not ]]; then
        echo "$replies"
        return 1
    fi
    replies=${replies##*$'\n'}
    replies=${replies//[\",]/ }
    echo "${replies/NULL/}"
}

operate() {
    case $operation in
    get | incr) send "$operation $key" ;;
    replica_get) send READONLY "GET $key" ;;
    set) send "SET $key $value" ;;
    set_for_10_ms) send "SET $key $value PX 10" ;;
    # After a redirect inside MULTI, redis-cli would send the remaining commands outside the transaction.
    incr_both) send "EVAL \"return {redis.call('incr', KEYS[1]), redis.call('incr', KEYS[2])}\" 2 $key $value" ;;
    save_session) send "HSET $key user $value" "EXPIRE $key 86400" ;;
    load_session) send "HGET $key user" ;;
    lock) send "SET $key $value NX EX 3" ;;
    unlock) send "EVAL '$(tr '\n' ' ' <unlock.lua)' 1 $key $value" ;;
    esac
}

while port=$1 && read -r operation key value; do
    if result=$(operate); then
        result=${result# }
        echo "ok ${result/OK/1}"
    else
        echo "error ${result//$'\n'/ }"
        set -- "${@:2}" "$1"
    fi
done
