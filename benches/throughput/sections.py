"""Formats result rows as the marked sections of docs/start/performance.md. A section includes its method, so that the two always agree."""

import textwrap
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import median

from gaps import Row
from tables import select, table

from .parts import BATCH_THREADS, CLIENT_WARMUP_S, COLD_SEND_RATE, DISTANT_RATE, DISTANT_ROUND_TRIP_MS, FLUSH, STEADY_RATE

LOADS = {"window1024": "1,024 in flight", "sync64": "64 connections"}
MEASURES = {"msgs_per_s": "Throughput, msg/s", "mib_per_s": "Throughput, MiB/s", "p50_ms": "p50 latency, ms", "p99_ms": "p99 latency, ms",
            "cpu_us": "Broker CPU per message, µs", "rss_mib": "Memory, MiB", "idle_cpu_percent": "Idle CPU, % of a core"}
STEAL_NOTABLE = 0.03

Rows = Sequence[Row]


def figure(value: float) -> str:
    """Rounds to three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:.1f}" if rounded >= 10 else f"{rounded:.2f}"


def spread(values: Sequence[float]) -> str:
    """Formats the median, with the range if there are several values."""
    return figure(median(values)) + (f" ({figure(min(values))} to {figure(max(values))})" if len(values) > 1 else "")


def middle(rows: Rows, key: str) -> float:
    return float(median(row[key] for row in rows))


def compare(rows: Rows, key: str) -> list[str]:
    """Returns the cells for the baseline, the subject and their ratio. Ratios are taken within each run."""
    baseline, subject = ({row["number"]: row[key] for row in select(rows, side=side)} for side in ("baseline", "subject"))
    ratios = [subject[run] / baseline[run] for run in baseline if baseline[run]]
    return [spread(list(baseline.values())), spread(list(subject.values())), spread(ratios) if ratios else "-"]


def comparison(rows: Rows, baseline: str, subject: str, *keys: str) -> str:
    return table(["Measure", baseline, subject, "Ratio (range)"], [[MEASURES[key], *compare(rows, key)] for key in keys])


def paragraph(text: str) -> str:
    return textwrap.fill(text, 132, break_long_words=False, break_on_hyphens=False)


def origin(rows: Rows, warmup: str = "warmup") -> str:
    first, runs, failed = rows[0], len({row["number"] for row in rows}), sum(row.get("failed", 0) for row in rows)
    command = f"benches/headline {first['part']} --runs {runs} --seconds {first['measured']} --{warmup.replace('_', '-')} {first[warmup]}"
    steal = max(row.get("steal", 0) for row in rows)
    return (f"Measured with `{command}` at {first['commit']} on {first['cores']} cores." + (f" Failed requests: {failed:,}." if failed else "")
            + (f"\nThe hypervisor took up to {100 * steal:.0f} % of the CPU time of a run." if steal >= STEAL_NOTABLE else ""))


def nats(rows: Rows) -> list[str]:
    lines = [[f"{durability.capitalize().replace('Fsync', 'fsync')}, {title}", *compare(select(rows, load=f"{durability}, {load}"), "msgs_per_s")]
             for durability in FLUSH for load, title in (LOADS | {"sync1": "one sender"}).items()]
    return ["<!-- plot: NATS JetStream 2.15 (three replicas, 1 KiB) -->\n"
            + table(["Load", "NATS JetStream, msg/s", "Quorate, msg/s", "Ratio (range)"], lines),
            paragraph("The load tools are `nats bench` and `quorate bench send`. Both systems start on empty stores in each run, and "
                      "each load has a warm-up."), origin(rows)]


def kafka(rows: Rows) -> list[str]:
    return ["<!-- plot: Kafka 4.4 (three replicas, 1 KiB, Java clients) -->\n"
            + table(["Load", "Kafka, msg/s", "Quorate, msg/s", "Ratio (range)"], [["Page cache, batches of 32", *compare(rows, "msgs_per_s")]]),
            paragraph(f"Kafka runs under `ProducerPerformance`, and Quorate under the Apache RocketMQ Java client with {BATCH_THREADS} "
                      f"threads. Both have at most {BATCH_THREADS} batches in flight. Kafka's JVMs warm up for "
                      f"{rows[0]['jvm_warmup']} s, and Quorate's client for at most {CLIENT_WARMUP_S} s."), origin(rows, "jvm_warmup")]


def groups(rows: Rows) -> list[str]:
    return [paragraph("Three processes host one replica of every group, with `SYNC_FLUSH` on one disk. `quorate bench send` keeps 1,024 "
                      "messages of 1 KiB in flight in total."),
            comparison(rows, "One group", "Nine groups", "msgs_per_s", "p99_ms", "cpu_us", "rss_mib", "idle_cpu_percent"), origin(rows)]


def backlog(rows: Rows) -> list[str]:
    rate = figure(middle(select(rows, side="subject"), "msgs_per_s"))
    return [paragraph(f"Eight consumers of `quorate bench read` read 1 KiB messages from the page cache of a Raft group at {rate} msg/s. The "
                      "plain copy writes blocks of 64 KiB to one loopback connection."),
            comparison(rows, "Plain loopback copy", "Quorate", "mib_per_s"), origin(rows)]


def cold(rows: Rows) -> list[str]:
    beside = select(rows, side="subject")
    return [paragraph(f"A Raft group with `SYNC_FLUSH` receives {COLD_SEND_RATE:,} msg/s. One consumer reads a backlog that was evicted from "
                      f"the page cache, at {figure(middle(beside, 'reader_mib_per_s'))} MiB/s, for {middle(beside, 'reader_seconds'):.1f} s "
                      f"of the {rows[0]['measured']} s. The brokers read {figure(middle(beside, 'disk_mib_per_s'))} MiB/s from disk "
                      "meanwhile. Latency is that of the sends, from their intended send time."),
            comparison(rows, "No reader", "Cold reader", "p50_ms", "p99_ms"), origin(rows)]


def connections(rows: Rows) -> list[str]:
    return [paragraph("A single broker with `ASYNC_FLUSH` receives 1 KiB messages from 256 senders, spread over the connections."),
            comparison(rows, "100 connections", "10,000 connections", "cpu_us", "msgs_per_s", "rss_mib"), origin(rows)]


def slave(rows: Rows) -> list[str]:
    lines = [[title, MEASURES[key], *compare(select(rows, load=load), key)] for load, title in LOADS.items() for key in ("msgs_per_s", "p99_ms")]
    return [paragraph("A master and a slave, both with `ASYNC_FLUSH`, receive 1 KiB messages from `quorate bench send`."),
            table(["Load", "Measure", "`ASYNC_MASTER`", "`SYNC_MASTER`", "Ratio (range)"], lines, 2), origin(rows)]


def latency(rows: Rows) -> list[str]:
    runs = len({row["number"] for row in rows})

    def cell(durability: str, rate: int, key: str) -> str:
        found = select(rows, load=durability, rate=rate, sustained=True)
        return spread([row[key] for row in found]) if len(found) == runs else "-"

    header = [f"{FLUSH[durability]}, {quantile} ms" for durability in FLUSH for quantile in ("p50", "p99")]
    lines = [[rate, *(cell(durability, rate, key) for durability in FLUSH for key in ("p50_ms", "p99_ms"))]
             for rate in sorted({row["rate"] for row in rows})]
    return ["![p99 send latency against throughput](../images/latency.png)",
            "<!-- curves: p99 send latency of a Raft group of three (1 KiB) -->\n" + table(["Rate, msg/s", *header], lines, 0),
            paragraph("A dash means that at least one run had failed requests or reached less than 95 % of the rate."), origin(rows)]


def steady(rows: Rows) -> list[str]:
    def line(durability: str) -> list[str]:
        sent, probed = (select(rows, load=durability, side=side) for side in ("subject", "baseline"))
        return [f"`{FLUSH[durability]}`", *(spread([row[key] for row in sent]) for key in ("p50_ms", "p99_ms")),
                spread([row["p99_ms"] / row["p50_ms"] for row in sent]), spread([row["p99_ms"] for row in probed])]

    return [paragraph(f"A Raft group of three receives {STEADY_RATE:,} msg/s. Meanwhile, a plain loop writes 1 KiB every 2 ms to the same disk, and "
                      "syncs it if the group does. Its latency shows how long any process waits for this machine under that load."),
            table(["Flush mode", "p50, ms", "p99, ms", "p99 ÷ p50", "p99 of the plain loop, ms"], [line(durability) for durability in FLUSH]),
            origin(rows)]


def distance(rows: Rows) -> list[str]:
    return [paragraph(f"A proxy adds a round trip of {DISTANT_ROUND_TRIP_MS} ms between the replicas of a group with `SYNC_FLUSH`, which receives "
                      f"{DISTANT_RATE:,} msg/s from a client beside its leader. The baseline is the median round trip through the idle proxy."),
            comparison(rows, "Round trip", "Send", "p50_ms", "p99_ms"), origin(rows)]


def sizing(rows: Rows) -> list[str]:
    found = {load: select(rows, side="subject", load=f"fsync, {load}") for load in ("sync64", "window1024")}
    costs = [[LOADS[load], figure(middle(runs, "cpu_us")), figure(middle(runs, "busiest_cpu_us")),
              figure(middle(runs, "disk_bytes") / 1024) if middle(runs, "disk_bytes") else "-"] for load, runs in found.items()]
    return [paragraph("The measured cost of a 1 KiB message in a Raft group of three with `SYNC_FLUSH`:"),
            table(["Load", "CPU of all replicas, µs", "CPU of the leader, µs", "Disk writes per replica, KiB"], costs), origin(rows)]


SECTIONS: dict[str, Callable[[Rows], list[str]]] = {
    section.__name__: section for section in (nats, kafka, groups, backlog, cold, connections, slave, latency, steady, distance, sizing)}


def sections(rows: Rows) -> dict[str, str]:
    """Returns the sections for which there are results."""
    found = {name: select(rows, part="nats" if name == "sizing" else name) for name in SECTIONS}
    return {name: "\n\n".join(SECTIONS[name](own)) for name, own in found.items() if own}


def replace_sections(page: Path, formatted: Mapping[str, str]) -> None:
    text = page.read_text(encoding="utf-8")
    for name, section in formatted.items():
        before, begin, rest = text.partition(f"<!-- {name} -->\n")
        _, end, after = rest.partition(f"<!-- end of {name} -->")
        if not end:
            raise RuntimeError(f"{page} has no section between <!-- {name} --> and <!-- end of {name} -->")
        text = f"{before}{begin}{section}\n{end}{after}"
    page.write_text(text, encoding="utf-8")
