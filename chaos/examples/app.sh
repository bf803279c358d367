#!/bin/sh
# An app for `anchorhold chaos run --app`: it writes until the faults are over, and then reads back.
set -eu
count=0
acknowledged=
until [ -e "$CHAOS_DONE_FILE" ]; do
    count=$((count + 1))
    # A call may fail during a fault. Only acknowledged writes must survive.
    if anchorhold anchor create --lat 47.38 --lon 8.54 --alias "note-$count" >/dev/null; then
        acknowledged="$acknowledged note-$count"
    fi
    sleep 0.2
done
# A failed read is no lost write, so repeat it.
until stored=$(anchorhold anchor list -o json); do sleep 1; done
for alias in $acknowledged; do
    case $stored in
        *"\"$alias\""*) ;;
        *) echo "$alias is lost"; exit 1 ;;
    esac
done
echo "every acknowledged anchor is there"
