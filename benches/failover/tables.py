"""Formats result rows as Markdown, and replaces the marked sections of a page with them."""

import re
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from clients import CLIENTS, ROLES
from clusters import SETUPS
from gaps import Row

COUNTS = {"lost": "Lost", "stored_twice": "Stored twice", "reordered": "Reordered", "redelivered": "Redelivered"}
FAULT_TITLES = {"kill": "Leader killed (SIGKILL)", "stop": "Leader silent (SIGSTOP)"}


def select(rows: Sequence[Row], **wanted: object) -> list[Row]:
    return [row for row in rows if all(row.get(key) == value for key, value in wanted.items())]


def latest(rows: Sequence[Row]) -> list[Row]:
    """Keeps the most recent run of each part."""
    runs = {row["part"]: row["run"] for row in rows}
    return [row for row in rows if row["run"] == runs[row["part"]]]


def table(header: Sequence[str], lines: Sequence[Sequence[object]], text_columns: int = 1) -> str:
    if not lines:
        return ""
    rule = "|" + "---|" * text_columns + "--:|" * (len(header) - text_columns)
    formatted = ["| " + " | ".join(f"{cell:,}" if isinstance(cell, int) else str(cell) for cell in line) + " |" for line in [header, *lines]]
    return "\n".join([formatted[0], rule, *formatted[1:]])


def gap_cell(rows: Sequence[Row]) -> str:
    def seconds(value: float) -> str:
        is_bound = any(not row["recovered"] and value >= row["gap_s"] for row in rows)
        return ("over " if is_bound else "") + (f"{value:.2f}" if value < 3 else f"{value:.1f}" if value < 10 else f"{value:.0f}")

    gaps = [row["gap_s"] for row in rows]
    return f"{seconds(median(gaps))} ({seconds(max(gaps))})" if gaps else ""


def gaps(rows: Sequence[Row]) -> str:
    parts = []
    for fault, title in FAULT_TITLES.items():
        found = select(rows, kind="gap", fault=fault)
        setups = [setup for setup in SETUPS if select(found, part=setup)]
        lines: list[Sequence[object]] = [
            [CLIENTS[client], ROLES[role], *(gap_cell(select(found, part=setup, client=client, role=role)) for setup in setups)]
            for client in CLIENTS for role in ROLES if select(found, client=client, role=role)]
        if lines:
            lines.append(["Faults", "", *(len({row["trial"] for row in select(found, part=setup)}) for setup in setups)])
            parts.append(f"**{title}**\n\n" + table(["Client", "Role", *(SETUPS[setup] for setup in setups)], lines, 2))
    return "\n\n".join(parts)


def counts(rows: Sequence[Row]) -> list[int]:
    return [sum(row.get(key, 0) for row in rows) for key in ("failed_sends", *COUNTS)]


def integrity(rows: Sequence[Row]) -> str:
    lines = []
    for setup, title in SETUPS.items():
        if found := select(rows, kind="integrity", part=setup):
            acknowledged = sum(row["messages"] for role in ("ordered", "transactional") for row in select(found, role=role))
            slowest = max(row["longest_delivery_s"] for row in found)
            lines.append([title, acknowledged, *counts(select(rows, part=setup)), f"{slowest:.1f}"])
    return table(["Setup", "Acknowledged", "Failed sends", *COUNTS.values(), "Slowest delivery, s"], lines)


def integrity_by_role(rows: Sequence[Row]) -> str:
    lines = [[SETUPS[row["part"]], CLIENTS[row["client"]], ROLES[row["role"]], row["messages"],
              *counts(select(rows, part=row["part"], client=row["client"], role=row["role"])), f"{row['longest_delivery_s']:.1f}"]
             for row in select(rows, kind="integrity")]
    return table(["Setup", "Client", "Role", "Messages", "Failed sends", *COUNTS.values(), "Slowest delivery, s"], lines, 3)


def election(rows: Sequence[Row]) -> str:
    times = [row["first_ack_ms"] for row in select(rows, part="election")]
    return table(["Kills", "Median, ms", "Worst, ms"], [[len(times), round(median(times)), max(times)]], 0) if times else ""


def throughput(rows: Sequence[Row]) -> str:
    pairs = select(rows, part="throughput")
    if not pairs:
        return ""
    ratios = [pair["gateway_msgs_per_s"] / pair["direct_msgs_per_s"] for pair in pairs]
    rates = [round(median(pair[f"{path}_msgs_per_s"] for pair in pairs)) for path in ("direct", "gateway")]
    line = [*rates, f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})", sum(pair["gateway_errors"] for pair in pairs),
            f"{max(pair['gateway_peak_rss_mib'] for pair in pairs):.1f}", len(pairs)]
    return table(["Direct, msg/s", "Gateway, msg/s", "Ratio (range)", "Failed sends, gateway", "Gateway peak RSS, MiB", "Pairs"], [line], 0)


def commands(rows: Sequence[Row]) -> str:
    runs = {row["run"]: row for row in rows}
    lines = [[f"`{row['command']}`", row["commit"], row["cores"]] for row in runs.values()]
    return table(["Command", "Commit", "Cores"], lines, 2)


def sections(rows: Sequence[Row]) -> dict[str, str]:
    """Returns the sections for which there are results."""
    formatted = {section.__name__: section(rows) for section in (gaps, integrity, election, throughput, commands)}
    return {name: text for name, text in formatted.items() if text}


def write(page: Path, rows: Sequence[Row]) -> None:
    text = page.read_text()
    for name, section in sections(rows).items():
        begin, end = f"<!-- {name} -->\n", f"<!-- end of {name} -->"
        found = re.search(f"{begin}(.*?){end}", text, re.DOTALL)
        if not found:
            raise SystemExit(f"{page} has no section between {begin.strip()} and {end}")
        text = f"{text[: found.start(1)]}{section}\n{text[found.end(1) :]}"
    page.write_text(text)
