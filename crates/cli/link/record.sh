#!/usr/bin/env bash
# Writes common.ld beside this file: the functions that a serving node with a console runs.
#
# Usage: crates/cli/link/record.sh target/release/thalweg      (needs valgrind and curl)
#
# The kernel maps 64 KiB or more around each page of code that runs. Side by side, these functions keep far fewer pages
# resident than when they are spread over the program. A list that is out of date only costs memory.
set -euo pipefail
program=$1
script=$(dirname "$0")/common.ld
folder=$(mktemp -d)
broker=127.0.0.1:29092
console=127.0.0.1:29080

valgrind --quiet --tool=callgrind --demangle=no --compress-strings=no --callgrind-out-file="$folder/calls" \
    "$program" server --data "$folder/data" --listen $broker --console $console >"$folder/said" 2>&1 &
node=$!
trap 'kill -9 $node; rm -rf "$folder"' EXIT
until grep -q ready "$folder/said"; do kill -0 $node && sleep 1; done
# The node unmaps the code of its start.
callgrind_control --zero $node

"$program" topic create rides --partitions 4 -b $broker
"$program" bench produce rides -n 10000 -b $broker
for page in "" api/{session,logins,overview,topics,figures,sizes,groups,cluster,access,access/audit} \
    api/topics/rides{,/configs,/records}; do
    curl --silent --compressed --max-time 20 --output /dev/null "http://$console/$page"
done
"$program" consume rides --group readers -b $broker >/dev/null
callgrind_control --dump $node

{
    echo '/* Written by record.sh, which says what it is for. */'
    echo 'SECTIONS { .text.common : { *('
    # A name ends in a hash that differs from build to build.
    sed -n -E 's/^fn=(_ZN.*17h)[0-9a-f]{16}E.*/.text.\1*/p' "$folder/calls.1" | LC_ALL=C sort -u
    # The standard library, the allocator, and functions that are marked as rarely called, such as the growth of a Vec.
    echo ') *(.text._R*) *(.text.mi_* .text._mi_* .text.__mi_*) *(.text.unlikely.*)'
    echo '} } INSERT BEFORE .text;'
} >"$script"
