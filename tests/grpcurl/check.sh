#!/usr/bin/env bash
# check.sh GRPCURL: lists the services, writes an anchor and finds it, over TLS and by reflection alone.
# The cluster is described by the JSON file that ANCHORHOLD_TEST_CLUSTER names (see
# tests/src/bin/test-cluster.rs).
set -euo pipefail
grpcurl=$1
described() { python3 -c "import json, sys; print(json.load(sys.stdin)$1)" <"$ANCHORHOLD_TEST_CLUSTER"; }
address=$(described '["nodes"][0]["client"]')
ca_file=$(described '["ca_file"]')
key=$(described '["account_key"]')

call() { "$grpcurl" -max-time 20 -cacert "$ca_file" -H "authorization: Bearer $key" "$@"; }
expect() { # sentence, wanted, output
    if [[ $3 != *"$2"* ]]; then
        printf 'FAILED  %s: no "%s" in\n%s\n' "$1" "$2" "$3"
        exit 1
    fi
    echo "ok      $1"
}

expect "the services are listed" anchorhold.v1.AnchorService "$(call "$address" list)"
place='{"latitude_deg": -54.8, "longitude_deg": -68.3}'
anchor="{\"pose\": {\"geo\": $place}, \"tags\": [\"grpcurl\"]}"
expect "an anchor is created" '"etag"' \
    "$(call -d "{\"anchor\": $anchor}" "$address" anchorhold.v1.AnchorService/CreateAnchor)"
expect "it is found" '"grpcurl"' \
    "$(call -d "{\"near_point\": {\"geo\": $place, \"k\": 1}}" "$address" anchorhold.v1.LocateService/Locate)"
expect "without the CA the node is not trusted" "failed to verify certificate" \
    "$("$grpcurl" -max-time 20 "$address" list 2>&1)"
