"""Formats result rows as the marked sections of docs/start/performance.md. A section includes its method, so that the two always agree."""

import re
import textwrap
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import comb, inf
from pathlib import Path
from statistics import median

from gaps import Row
from tables import select, table

from .parts import FLUSH, PUBLISHED, STEADY_RATE
from .peaks import ATTEMPTS, CAPACITY, LINK_MBIT, RECOVERY_MAX_S, TIMEOUT_S

SIDES = ("baseline", "subject")
LOADS = {"window1024": "1,024 in flight", "sync64": "64 connections"}
MEASURES = {"msgs_per_s": "Throughput, msg/s", "mib_per_s": "Throughput, MiB/s", "p99_ms": "p99 latency, ms",
            "p50_ms": "p50 latency, ms", "p999_ms": "p99.9 latency, ms", "switches": "Context switches per message",
            "send_p50_ms": "p50 latency of a send, ms", "send_p99_ms": "p99 latency of a send, ms",
            "cpu_us": "Broker CPU per message, µs", "rss_mib": "Memory, MiB", "idle_cpu_percent": "Idle CPU, % of a core"}

Rows = Sequence[Row]


def figure(value: float) -> str:
    """Rounds to three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:.1f}" if rounded >= 10 else f"{rounded:.2f}"


def spread(values: Sequence[float]) -> str:
    """Formats the median, with the range if there are several values."""
    if not values:
        return "-"
    return figure(median(values)) + (f" ({figure(min(values))} to {figure(max(values))})" if len(values) > 1 else "")


def middle(rows: Rows, key: str) -> float:
    return float(median(row[key] for row in rows))


def ratios(rows: Rows, key: str) -> list[float]:
    """Divides the subject by the baseline within each run."""
    baseline, subject = ({row["number"]: row[key] for row in select(rows, side=side)} for side in SIDES)
    return [subject[run] / baseline[run] for run in baseline if baseline[run]]


def confidence_interval(values: Sequence[float]) -> str:
    """Formats the sign test's interval, which contains the true median with at least 95 % confidence. It needs six values."""
    ordered, size = sorted(values), len(values)
    rank = max(rank for rank in range(size + 1) if sum(comb(size, below) for below in range(rank)) / 2**size <= 0.025)
    return f"{figure(ordered[rank - 1])} to {figure(ordered[-rank])}" if rank else "-"


def compare(rows: Rows, key: str) -> list[str]:
    """Returns the cells for the baseline, the subject and their ratio."""
    return [*(spread([row[key] for row in select(rows, side=side)]) for side in SIDES), spread(ratios(rows, key))]


def by_load(rows: Rows) -> dict[str, Rows]:
    return {load: select(rows, load=load) for load in dict.fromkeys(row["load"] for row in rows)}


def comparison(rows: Rows, baseline: str, subject: str, *keys: str) -> str:
    return table(["Measure", baseline, subject, "Ratio (range)"], [[MEASURES[key], *compare(rows, key)] for key in keys])


def paragraph(text: str) -> str:
    return textwrap.fill(text, 132, break_long_words=False, break_on_hyphens=False)


def origin(rows: Rows, warmup: str = "warmup") -> str:
    first, runs, failed = rows[0], len({row["number"] for row in rows}), sum(row.get("failed", 0) for row in rows)
    command = f"benches/headline {first['part']} --runs {runs} --seconds {first['measured']} --{warmup.replace('_', '-')} {first[warmup]}"
    if first["part"] == "builds":
        command += f" --baseline DIR --loads {' '.join(by_load(rows))}"
    if first["part"] == "migration":
        command += f" --log-mib {select(rows, side='subject')[0]['log_mib']}"
    return f"To reproduce: `{command}`." + (f" Failed requests: {failed:,}." if failed else "")


def rocketmq(rows: Rows) -> list[str]:
    loads = by_load(rows).items()
    costs = [[load, *(spread(ratios(own, key)) for key in ("p99_ms", "p999_ms", "cpu_us", "disk_bytes", "rss_mib"))] for load, own in loads]
    return ["<!-- plot: Apache RocketMQ 5.5.0 (Java client, 1 KiB) -->\n"
            + table(["Setup", "Apache RocketMQ, msg/s", "Quorate, msg/s", "Ratio (range)"],
                    [[load, *compare(own, "msgs_per_s")] for load, own in loads]),
            table(["Setup", "p99 latency", "p99.9 latency", "CPU per message", "Disk writes", "Memory"], costs), origin(rows, "jvm_warmup")]


def nats(rows: Rows) -> list[str]:
    lines = [[f"{durability.capitalize().replace('Fsync', 'fsync')}, {title}", *compare(select(rows, load=f"{durability}, {load}"), "msgs_per_s")]
             for durability in FLUSH for load, title in (LOADS | {"sync1": "one sender"}).items()]
    return ["<!-- plot: NATS JetStream 2.15 (three replicas, 1 KiB) -->\n"
            + table(["Load", "NATS JetStream, msg/s", "Quorate, msg/s", "Ratio (range)"], lines),
            paragraph("The load tools are `nats bench` and `quorate bench send`. Both systems start on empty stores in each run, and "
                      "each load has a warm-up."), origin(rows)]


def groups(rows: Rows) -> list[str]:
    return [paragraph("Three processes host one replica of every group, with `SYNC_FLUSH` on one disk. `quorate bench send` keeps 1,024 "
                      "messages of 1 KiB in flight in total."),
            comparison(rows, "One group", "Nine groups", "msgs_per_s", "p99_ms", "cpu_us", "rss_mib", "idle_cpu_percent"), origin(rows)]


def backlog(rows: Rows) -> list[str]:
    rate, brokers, tool = (figure(middle(select(rows, side="subject"), key)) for key in ("msgs_per_s", "cpu_us", "tool_cpu_us"))
    return [paragraph(f"Eight consumers of `quorate bench read` read 1 KiB messages from the page cache of a Raft group at {rate} msg/s. A "
                      f"message costs the brokers {brokers} µs of CPU time, and that tool {tool} µs. The plain copy writes blocks of 64 KiB "
                      "to one loopback connection."),
            comparison(rows, "Plain loopback copy", "Quorate", "mib_per_s"), origin(rows)]


def slave(rows: Rows) -> list[str]:
    lines = [[title, MEASURES[key], *compare(select(rows, load=load), key)] for load, title in LOADS.items() for key in ("msgs_per_s", "p99_ms")]
    return [paragraph("A master and a slave, both with `ASYNC_FLUSH`, receive 1 KiB messages from `quorate bench send`."),
            table(["Load", "Measure", "`ASYNC_MASTER`", "`SYNC_MASTER`", "Ratio (range)"], lines, 2), origin(rows)]


def steady(rows: Rows) -> list[str]:
    def line(durability: str) -> list[str]:
        sent, probed = (select(rows, load=durability, side=side) for side in ("subject", "baseline"))
        return [f"`{FLUSH[durability]}`", *(spread([row[key] for row in sent]) for key in ("p50_ms", "p99_ms")),
                spread([row["p99_ms"] / row["p50_ms"] for row in sent]), spread([row["p99_ms"] for row in probed])]

    return [paragraph(f"A Raft group of three receives {STEADY_RATE:,} msg/s. Meanwhile, a plain loop writes 1 KiB every 2 ms to the same disk, and "
                      "syncs it if the group does. Its latency shows how long any process waits for this machine under that load."),
            table(["Flush mode", "p50, ms", "p99, ms", "p99 ÷ p50", "p99 of the plain loop, ms"], [line(durability) for durability in FLUSH]),
            origin(rows)]


def overload(rows: Rows) -> list[str]:
    def cells(runs: Rows) -> list[str]:
        stored, acknowledged = (sum(row[key] for row in runs) for key in ("stored", "acknowledged"))
        recovery = median(inf if row["recovery_s"] is None else row["recovery_s"] for row in runs)
        return [figure(middle(runs, "offered_per_s")), spread([row["msgs_per_s"] for row in runs]),
                figure(stored / acknowledged) if acknowledged else "-", f"over {RECOVERY_MAX_S}" if recovery == inf else f"{recovery:.1f}"]

    lines = [[system, *cells(select(own, side=side))]
             for side, system in zip(SIDES, ("Apache RocketMQ", "Quorate")) for own in by_load(rows).values()]
    return [paragraph(f"Replication is limited to {LINK_MBIT} Mbit/s per follower, which carries {CAPACITY} msg/s of 32 KiB. Each load lasts "
                      f"{2 * rows[0]['measured']} s, and the producer makes up to {ATTEMPTS} attempts of {TIMEOUT_S} s for each message."),
            table(["System", "Offered, msg/s", "Acknowledged, msg/s", "Stored ÷ acknowledged", "Recovery, s"], lines), origin(rows)]


def sizing(rows: Rows) -> list[str]:
    found = {load: select(rows, side="subject", load=f"fsync, {load}") for load in ("sync64", "window1024")}
    costs = [[LOADS[load], figure(middle(runs, "cpu_us")), figure(middle(runs, "busiest_cpu_us")),
              figure(middle(runs, "disk_bytes") / 1024) if middle(runs, "disk_bytes") else "-"] for load, runs in found.items()]
    return [paragraph("The measured cost of a 1 KiB message in a Raft group of three with `SYNC_FLUSH`:"),
            table(["Load", "CPU of all replicas, µs", "CPU of the leader, µs", "Disk writes per replica, KiB"], costs), origin(rows)]


def migration(rows: Rows) -> list[str]:
    copies = select(rows, side="subject")
    return [paragraph(f"A Raft group of three with `SYNC_FLUSH` copies {figure(middle(copies, 'copied_mib'))} MiB of 1 KiB messages from an idle "
                      f"Apache RocketMQ broker in {figure(middle(copies, 'seconds'))} s. The cutover holds requests for "
                      f"{figure(middle(copies, 'pause_ms'))} ms. The same group then receives sends, with 1,024 in flight."),
            comparison(rows, "Sends", "Copy", "msgs_per_s", "cpu_us"), origin(rows)]


def per_load(rows: Rows, baseline: str, subject: str, *keys: str) -> str:
    lines = [[load, MEASURES[key], *compare(own, key), confidence_interval(ratios(own, key))]
             for load, own in by_load(rows).items() for key in keys if key in own[0]]
    return table(["Load", "Measure", baseline, subject, "Ratio (range)", "95 % interval of the median"], lines, 2)


def builds(rows: Rows) -> list[str]:
    return [per_load(rows, "`--baseline`", "`--programs`", "msgs_per_s", "cpu_us", "switches", "p99_ms", "p999_ms"), origin(rows)]


def floor(rows: Rows) -> list[str]:
    return [per_load(rows, "Plain relay", "One sender", "msgs_per_s"), origin(rows)]


def pages(rows: Rows) -> list[str]:
    return [per_load(rows, "New segments", "Alternative", "msgs_per_s", "cpu_us").replace("Broker CPU", "CPU"), origin(rows)]


def delivery(rows: Rows) -> list[str]:
    return [paragraph("The stock Java client sends from 16 threads, while its push consumer receives. Latency counts from the start of a "
                      "send to its delivery."),
            comparison(rows, "One group", "Three groups", "msgs_per_s", "p50_ms", "p99_ms", "p999_ms", "cpu_us"), origin(rows, "jvm_warmup")]


def lone(rows: Rows) -> list[str]:
    return [per_load(rows, "NATS JetStream", "Quorate", "send_p50_ms", "send_p99_ms", "cpu_us", "switches"), origin(rows, "jvm_warmup")]


def paced(peer: str, rows: Rows) -> list[str]:
    return [paragraph("Latency counts from a send to its delivery."),
            per_load(rows, peer, "Quorate", "msgs_per_s", "p50_ms", "p99_ms", "cpu_us"), origin(rows, "jvm_warmup")]


def batches(rows: Rows) -> list[str]:
    return [comparison(rows, "Kafka", "Quorate", "msgs_per_s", "cpu_us"), origin(rows, "jvm_warmup")]


def modest(rows: Rows) -> list[str]:
    lines = [[load, figure(middle(own, "msgs_per_s")), spread([row["cpu_us"] for row in own]),
              spread([row["cpu_us"] * row["msgs_per_s"] / 1e6 for row in own])] for load, own in by_load(rows).items()]
    return [paragraph("A Raft group of three with `SYNC_FLUSH` delivers 1 KiB messages from a Java producer to a push consumer:"),
            table(["Offered", "Delivered, msg/s", "CPU of all replicas per message, µs", "Cores in use"], lines), origin(rows, "jvm_warmup")]


def ordered(rows: Rows) -> list[str]:
    return [per_load(rows, "Unordered, 32 in flight", "Ordered", "msgs_per_s", "cpu_us"), origin(rows)]


def consumers(rows: Rows) -> list[str]:
    keys = ("msgs_per_s", "p50_ms", "p99_ms", "cpu_us", "switches", "entries")
    lines = [[load, *(spread([row[key] for row in own if key in row]) for key in keys)] for load, own in by_load(rows).items()]
    return [table(["Load", *(MEASURES.get(key, "Raft entries per message") for key in keys)], lines), origin(rows, "jvm_warmup")]


SECTIONS: dict[str, Callable[[Rows], list[str]]] = {
    "controller": rocketmq, "single": rocketmq, "paced-nats": partial(paced, "NATS JetStream"), "paced-kafka": partial(paced, "Kafka"),
    "paced-controller": partial(paced, "Apache RocketMQ"),
    **{section.__name__: section for section in (nats, groups, backlog, slave, steady, overload, sizing, migration, builds, floor, pages,
                                                 delivery, lone, batches, consumers, modest, ordered)}}


def sections(rows: Rows) -> dict[str, str]:
    """Returns the sections for which there are results."""
    found = {name: select(rows, part="nats" if name == "sizing" else name) for name in SECTIONS}
    return {name: "\n\n".join(SECTIONS[name](own)) for name, own in found.items() if own}


def publish(page: Path, rows: Rows) -> None:
    """Writes the results to the page. The page names one build, so results of another build must replace all of its sections."""
    rows = [row for row in rows if row["part"] in PUBLISHED]
    commits, missing = {row["commit"] for row in rows}, PUBLISHED.keys() - {row["part"] for row in rows}
    if len(commits) != 1:
        raise RuntimeError(f"the page needs results of exactly one build (found: {', '.join(sorted(commits)) or 'none'})")
    build = f"The figures on this page are from a release build of {commits.pop()}"
    is_named = re.search(rf"{re.escape(build)}[.,]\s", page.read_text(encoding="utf-8"))
    if missing and not is_named:
        raise RuntimeError(f"{page} has the figures of another build; also measure: {' '.join(sorted(missing))}")
    replace_sections(page, sections(rows) | ({} if is_named else {"build": f"{build}."}))


def replace_sections(page: Path, formatted: Mapping[str, str]) -> None:
    text = page.read_text(encoding="utf-8")
    for name, section in formatted.items():
        before, begin, rest = text.partition(f"<!-- {name} -->\n")
        _, end, after = rest.partition(f"<!-- end of {name} -->")
        if not end:
            raise RuntimeError(f"{page} has no section between <!-- {name} --> and <!-- end of {name} -->")
        text = f"{before}{begin}{section}\n{end}{after}"
    page.write_text(text, encoding="utf-8")
