#!/bin/sh
# An app for `anchorhold chaos run --app`: it writes until the faults are over, and then reads back.
set -eu
count=0
acknowledged=
until [ -e "$CHAOS_DONE_FILE" ]; do
    count=$((count + 1))
    # A call may fail during a fault. Only acknowledged writes must survive.
    if anchorhold anchor create --lat 47.38 --lon 8.54 --alias "note-$count" >/dev/null; then
        acknowledged="$acknowledged alias:note-$count"
    fi
    sleep 0.2
done
echo "$acknowledged" | xargs -n 100 anchorhold anchor get >/dev/null
echo "every acknowledged anchor is there"
