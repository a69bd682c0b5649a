#!/usr/bin/env bash
# Writes common.ld beside this file: the functions that a node with a console runs, in three groups. First come those of
# requests under load, then the others of a serving node, then those of its start and stop.
#
# Usage: crates/cli/thalweg/link/record.sh target/release/thalweg      (needs valgrind, nm and curl)
#
# The kernel maps 64 KiB or more around each page of code that runs. Side by side, these functions take far fewer page
# faults, resident pages and entries of the processor's TLB than when they are spread over the program. A list that is
# out of date only costs some of that.
set -euo pipefail
program=$1
script=$(dirname "$0")/common.ld
folder=$(mktemp -d)
broker=127.0.0.1:29092
console=127.0.0.1:29080
node=
trap '[ -z "$node" ] || kill -9 $node; rm -rf "$folder"' EXIT

# Each dump of a life is a file $1.N, and has what ran since the last one. The rest is in $1.
start() {
    valgrind --quiet --tool=callgrind --demangle=no --compress-strings=no --callgrind-out-file="$folder/$1" \
        "$program" server --data "$folder/data" --listen $broker "${@:2}" >"$folder/$1.said" 2>&1 &
    node=$!
    until grep -q ready "$folder/$1.said"; do kill -0 $node && sleep 1; done
    callgrind_control --dump $node
}

stop() {
    kill $node
    wait $node
    node=
}

load() {
    "$program" bench produce rides -n 2000 -b $broker
    "$program" bench produce rides -n 2000 --acks 1 --batch-size 1024 -b $broker
    "$program" bench consume rides -b $broker
    "$program" bench latency rides -n 100 -b $broker
}

start first --console $console
"$program" topic create rides --partitions 4 -b $broker
load
for page in "" api/{session,logins,overview,topics,figures,sizes,groups,cluster,access,access/audit} \
    api/topics/rides{,/configs,/records}; do
    curl --silent --compressed --max-time 20 --output /dev/null "http://$console/$page"
done
"$program" consume rides --group readers -b $broker >/dev/null
callgrind_control --dump $node
stop
start second
load
callgrind_control --dump $node
stop

ran() {
    for dump; do sed -n -E "s/^fn=([_a-zA-Z][_a-zA-Z0-9$.]*)('[0-9]+)?$/\1/p" "$folder/$dump"; done | LC_ALL=C sort -u
}

# A name ends in a hash, which changes with the compiler and the dependencies. It is left out where the name alone says
# which function is meant. Copies of a generic function differ in nothing else, and most of them never run in a node.
patterns() {
    awk 'function stem(name) { sub(/17h[0-9a-f]+E$/, "17h", name); return name }
        NR == FNR { sub(/\.llvm\..*/, "", $3); if (!is_ours[$3]++) copies[stem($3)]++; next }
        /^\)/ { print; next }
        { sub(/\.llvm\..*/, "") }
        !is_ours[$0] || seen[$0]++ { next }
        copies[stem($0)] == 1 { print ".text." stem($0) "*"; next }
        { print ".text." $0 "*" }' <(nm --defined-only "$program") -
}

{
    echo '/* Written by record.sh, which says what it is for. */'
    echo 'SECTIONS { .text.common : { *('
    { ran second.2; echo ') *('; ran first.2; echo ') *('; ran first.1 first second.1 second; } | patterns
    # Functions that are marked as rarely called, such as the growth of a Vec, have sections of another name.
    echo ') *(.text.unlikely.*) *(.text._R*) *(.text.mi_* .text._mi_* .text.__mi_*)'
    echo '} } INSERT BEFORE .text;'
} >"$script"
