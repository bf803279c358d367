#!/usr/bin/env python3
"""Large imports, many small accounts, crowded places and many maps, each on a new demo cluster.

Everything listens on loopback, lives in a temporary directory and is ended here.
"""

import argparse
import contextlib
import pathlib
import random
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from common import Case, add_binary_option, compare
from demo import Demo, demo

SEARCHES = 1_000
PHONES = 10_000
BATCHES = 20
ZONES = 3
SHARDS_PER_NODE = 4
CLIENTS_PER_NODE = 21


def write_anchors(path: pathlib.Path, count: int) -> None:
    """Anchors over one country, in random order."""
    draw = random.Random(7)
    with path.open("w") as out:
        out.write("number,latitude,longitude,height,surveyor\n")
        for number in range(count):
            place = f"{draw.uniform(45.8, 47.8):.7f},{draw.uniform(5.9, 10.5):.7f}"
            out.write(f"{number},{place},{draw.uniform(200, 3000):.2f},team-{number % 97:02}\n")


def timed(cluster: Demo, name: str, *command: str, key: str | None = None) -> None:
    before_s, started = cluster.cpu_s(), time.monotonic()
    cluster.run(*command, key=key)
    took_s, used_s = time.monotonic() - started, cluster.cpu_s() - before_s
    print(f"{name}: {took_s:.1f} s, {used_s:.1f} s of the nodes' CPU", flush=True)


def bench(cluster: Demo, line: str, key: str | None = None, note: str = "") -> None:
    report: dict[str, Any] = cluster.run("bench", *line.split(), key=key)
    rate, latency = report["requests_per_second"], report["latency_us"]
    cpu_us = report["nodes"]["cpu_us_per_request"]
    print(
        f"bench {line}{note}: {rate:,.0f}/s, p50 {latency['p50'] / 1e3:.1f} ms, "
        f"p99 {latency['p99'] / 1e3:.1f} ms, {cpu_us:,.0f} µs of the nodes' CPU each, "
        f"{rate * cpu_us / 1e6:.2f} cores, errors {report['errors'] or 'none'}",
        flush=True,
    )


def load(cluster: Demo, anchors: int, *flags: str) -> str:
    """Imports into a new account, and returns its key."""
    file, key = cluster.directory / "anchors.csv", cluster.account("survey")
    write_anchors(file, anchors)
    timed(
        cluster, " ".join([f"import of {anchors:,}", *flags]), "import", str(file), *flags, key=key
    )
    return key


def imports(options: argparse.Namespace) -> None:
    for flags in [[], ["--no-sort"]]:
        with demo(options.binary) as cluster:
            load(cluster, options.anchors, *flags)


def searches_and_backup(options: argparse.Namespace) -> None:
    with demo(options.binary) as cluster:
        key = load(cluster, options.anchors)
        for level in ["bounded:1", "bounded:1 --unary", "linearizable", "linearizable --unary"]:
            bench(cluster, f"locate --clients 16 --duration 5 --consistency {level}", key)
        backups = str(cluster.directory / "backups")
        timed(cluster, "backup create", "backup", "create", backups, "--account", "survey")
        with demo(options.binary) as empty:
            timed(empty, "backup restore", "backup", "restore", backups)


def hidden(options: argparse.Namespace) -> None:
    """Searches among private notes, of which a token sees 1 % or three."""

    def audience(number: int) -> str:
        return "group:three" if number < 3 else "" if number % 100 else "group:percent"

    with demo(options.binary) as cluster:
        file, key = cluster.directory / "notes.csv", cluster.account("notes")
        draw = random.Random(7)
        with file.open("w") as out:
            out.write("latitude,longitude,creator,audience\n")
            for number in range(options.anchors):
                place = f"{draw.uniform(47.3, 47.39):.7f},{draw.uniform(8.5, 8.633):.7f}"
                out.write(f"{place},user-{number // 10},{audience(number) or 'creator'}\n")
        timed(cluster, f"import of {options.anchors:,} private notes", "import", str(file), key=key)
        callers = {"a key": key}
        for group in ["percent", "three"]:
            flags = "--search", "--group", group
            token = cluster.run("token", "create", "reader", *flags, key=key)["token"]
            callers[f"a token of the group {group}"] = token
        for name, credential in callers.items():
            before_s = cluster.cpu_s()
            for _ in range(SEARCHES):
                point = {
                    "latitudeDeg": draw.uniform(47.3, 47.39),
                    "longitudeDeg": draw.uniform(8.5, 8.633),
                }
                request = {"nearPoint": {"geo": point, "k": 10}}
                cluster.call("LocateService/Locate", request, credential)
            used_us = (cluster.cpu_s() - before_s) / SEARCHES * 1e6
            print(f"the 10 nearest for {name}: {used_us:,.0f} µs of the nodes' CPU", flush=True)


def updates(options: argparse.Namespace) -> None:
    """The nodes' CPU time for batches of 1,000 creates, updates and upserts, in turns."""
    with demo(options.binary) as cluster:
        key, draw = cluster.account("assets"), random.Random(7)
        used_s: dict[str, list[float]] = {}

        def send(name: str, method: str, field: str, items: list[Any]) -> list[Any]:
            before_s = cluster.cpu_s()
            reply = cluster.call(f"AnchorService/{method}", {field: items, "idsOnly": True}, key)
            used_s.setdefault(name, []).append(cluster.cpu_s() - before_s)
            return [result["anchor"] for result in reply["results"]]

        def update(name: str, anchors: list[Any], **fields: object) -> None:
            items = [{"anchor": anchor, **fields} for anchor in anchors]
            send(name, "BatchUpdateAnchors", "requests", items)

        for batch in range(BATCHES):
            places = [(draw.uniform(45.8, 47.8), draw.uniform(5.9, 10.5)) for _ in range(1_000)]
            poses = [{"geo": {"latitudeDeg": lat, "longitudeDeg": lon}} for lat, lon in places]
            anchors: list[Any] = [{"pose": it, "properties": {"state": "new"}} for it in poses]
            created = send("creates", "BatchCreateAnchors", "anchors", anchors)
            for name in ["first updates", "later updates"]:
                update(name, [{"id": it["id"], "properties": {"state": name}} for it in created])
            aliased = [it | {"alias": f"{batch}-{at}"} for at, it in enumerate(anchors)]
            for name in ["upserts that create", "upserts that update"]:
                update(name, aliased, allowMissing=True)
        for name, times in used_s.items():
            each_ms, ratio = sum(times) / BATCHES * 1e3, sum(times) / sum(used_s["creates"])
            print(f"1,000 {name}: {each_ms:.0f} ms of the nodes' CPU, {ratio:.2f} x", flush=True)


def phones(options: argparse.Namespace) -> None:
    """A minute of the calls of phones that follow a place with five notes on the device."""
    with demo(options.binary) as cluster:
        key, places = cluster.account("phones"), []
        for number in range(PHONES // 10):
            geo = {"latitudeDeg": 47.3 + number / 1e4, "longitudeDeg": 8.5}
            anchor = {"pose": {"geo": geo}, "properties": {"text": "Hang the clock here"}}
            place = cluster.call("AnchorService/CreateAnchor", {"anchor": anchor}, key)["anchor"]
            notes = [anchor | {"links": [{"anchorId": place["id"]}]}] * 5
            made = cluster.call("AnchorService/BatchCreateAnchors", {"anchors": notes}, key)
            ids = [place["id"], *(it["anchor"]["id"] for it in made["results"])]
            region = {"sphere": {"geo": geo, "radiusM": 300}}
            listing = {"region": region, "filter": {"linkedTo": place["id"]}, "pageSize": 1000}
            places.append(({"ids": ids}, listing))
        scope = {"knownIdsWithMaps": True}
        terms = ({"ownSubject": f"phone-{number}", "scope": scope} for number in range(PHONES))
        tokens = [cluster.call("TokenService/CreateToken", it, key)["token"] for it in terms]
        before_s, begun = cluster.cpu_s(), time.monotonic()
        for check in range(6):
            for number, token in enumerate(tokens):
                read, listing = places[number % len(places)]
                cluster.call("AnchorService/BatchGetAnchors", read, token)
                if number % 6 == check:
                    cluster.call("AnchorService/ListAnchors", listing, token)
        used_s, seconds = cluster.cpu_s() - before_s, time.monotonic() - begun
        print(f"a minute of {PHONES:,} phones took {seconds:.0f} s, and {used_s:.0f} s of CPU")
        print(f"one core serves {PHONES * 60 / used_s:,.0f} phones", flush=True)


def accounts(options: argparse.Namespace) -> None:
    for binary in filter(None, [options.binary, options.previous_binary]):
        with demo(options.binary, nodes_binary=binary) as cluster:
            line = f"accounts --accounts {options.accounts} --warm-up 10 --duration 20"
            bench(cluster, line, note=f" on {binary}")


def crowd(options: argparse.Namespace) -> None:
    with demo(options.binary) as cluster:
        for number, flags in enumerate(["--watchers 0", "--radius-m 10", "--watchers 2000"]):
            bench(cluster, f"crowd {flags}", cluster.account(f"crowd-{number}"))


def watch(options: argparse.Namespace) -> None:
    with demo(options.binary) as cluster:
        report = cluster.run("bench", "watch", "--settle", "5", key=cluster.account("watch"))
        without, watched = report["idle_without_watchers"], report["idle_with_watchers"]
        print(
            f"bench watch: {without['cpu_percent'] / 100:.2f} cores idle, "
            f"{watched['cpu_percent'] / 100:.2f} with {report['watchers']:,} watches; "
            f"replicas awake {without['replicas_awake']} and {watched['replicas_awake']}; "
            f"from acknowledgement to event p50 {report['delay_ms_p50']:.1f} ms, "
            f"{report['missing']} missing, errors {report['errors'] or 'none'}",
            flush=True,
        )


def maps(options: argparse.Namespace) -> None:
    with demo(options.binary) as cluster:
        bench(cluster, "localize --clients 1 --warm-up 15", cluster.account("maps"))


def tls(options: argparse.Namespace) -> None:
    for flags in [[], ["--tls"]]:
        with demo(options.binary, *flags) as cluster:
            for line in ["write --duration 5", "locate --clients 16 --duration 5"]:
                bench(cluster, line, note=" over TLS" if flags else "")


def cpu_per_call(cluster: Demo, line: str, key: str) -> dict[str, float]:
    report = cluster.run("bench", *line.split(), key=key)
    if report["errors"]:
        sys.exit(f"bench {line}: {report['errors']}")
    return {
        "rate": report["requests_per_second"],
        "busiest_node_cpu_us": report["nodes"]["busiest_cpu_us_per_request"],
        "cpu_us": report["nodes"]["cpu_us_per_request"],
    }


def nodes(options: argparse.Namespace) -> None:
    """The busiest node's CPU time for a unary call, on 3 and on 12 nodes in turns."""
    with contextlib.ExitStack() as started:
        cases = []
        for count in [3, 12]:
            flag = f"--nodes-per-zone={count // ZONES}"
            cluster = started.enter_context(demo(options.binary, flag))
            shards, clients = SHARDS_PER_NODE * count, CLIENTS_PER_NODE * count
            key = cluster.run("account", "create", "load", f"--shards={shards}")["api_key"]
            calls = {"write": "write", "search": "locate --consistency linearizable"}
            for name, command in calls.items():
                line = f"{command} --unary --clients {clients} --duration 5"
                measure = partial(cpu_per_call, cluster, line, key)
                # An unmeasured round gives the scheduler time to spread the leaders.
                measure()
                cases.append(Case(f"a {name}, {count} nodes", clients, measure))
        compare(cases, rounds=3)


PARTS: dict[str, Callable[[argparse.Namespace], None]] = {
    "import": imports,
    "search": searches_and_backup,
    "hidden": hidden,
    "updates": updates,
    "phones": phones,
    "accounts": accounts,
    "crowd": crowd,
    "watch": watch,
    "maps": maps,
    "tls": tls,
    "nodes": nodes,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_binary_option(parser)
    parser.add_argument("--previous-binary", help="also run `accounts` on nodes of this binary")
    parser.add_argument("--anchors", type=int, default=1_000_000)
    parser.add_argument("--accounts", type=int, default=1_000)
    parser.add_argument("--only", action="append", choices=PARTS, help="default: all parts")
    options = parser.parse_args()
    for name in options.only or PARTS:
        PARTS[name](options)


if __name__ == "__main__":
    main()
