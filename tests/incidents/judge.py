"""Compares the statements of the tools with what an application has done. Each function returns the wrong statements."""

import time
from collections.abc import Iterator
from typing import Any

from incident import POLLING, Incident, Message

# A message that is older than this has certainly waited for longer than the tools' limit of 30 s.
OLD_S = 45
HARMLESS = {"RECENT", "FILTERED", "RETRYING"}


def is_in(incident: Incident, message: Message, queue: dict[str, Any]) -> bool:
    if incident.kind == "lite":
        return queue["topic"].endswith(f"$q{message.queue}")
    return (queue["topic"], queue["brokerName"], queue["queueId"]) == (incident.topic, message.broker, message.queue)


def is_blocked(incident: Incident) -> bool:
    return incident.truth == "poisoned" and (incident.is_ordered or incident.hangs)


def true_causes(incident: Incident) -> set[str]:
    """Returns the causes that describe the queues in which the application is in trouble."""
    # A simple consumer that is stuck or idle receives nothing, which is all that a broker can see.
    stalled = {"STALLED", "UNREAD"} if incident.kind == "simple" else {"STALLED"}
    match incident.truth:
        case "slow":
            return {"SLOW"}
        case "hung":
            return stalled
        case "poisoned":
            return {"BLOCKED"} if is_blocked(incident) else set()
        case "idle":
            return {"NO_CONSUMER"} if incident.is_absent else stalled
        case "misconfigured":
            return {"disabled": {"PAUSED"}, "subscription": {"DIFFERING_SUBSCRIPTIONS"}, "broadcast": {"REFUSED"}}[incident.mistake]
    return set()


def of_lag(incident: Incident, report: dict[str, Any], asked_at: float) -> Iterator[str]:
    """`asked_at` precedes the report, and the application's state follows it."""
    poison = incident.messages.get("poison")
    old = [message for message in incident.unfinished() if message.sent_at < asked_at - OLD_S]
    # A consumer that polls, or pops, takes messages before it processes them.
    waiting = [message for message in old if incident.kind not in POLLING and message.body not in incident.seen["got"]]
    for queue in report["queues"]:
        cause, said = queue["cause"], f"{queue['topic']}:{queue['queueId']} is {queue['cause']} ({queue['reason']})"
        has_poison = poison is not None and is_in(incident, poison, queue)
        if cause in HARMLESS:
            if any(is_in(incident, message, queue) for message in waiting):
                yield f"{said}, but an old message waits there"
        elif cause != "UNKNOWN" and (cause not in true_causes(incident) or (cause == "BLOCKED" and not has_poison)):
            yield said
        if (blocking := queue.get("blocking")) and (poison is None or blocking["msgId"] != poison.id):
            yield f"{said}, and a valid message is blamed"
        if (suspects := queue.get("suspects")) and not (has_poison and suspects["first"] <= offset_of(incident, poison) <= suspects["last"]):
            yield f"{said}, and the suspects {suspects} are all valid"
        if (client := queue.get("clientId")) and (incident.kind, incident.truth, cause) == ("spring", "idle", "STALLED") and "template" not in client:
            yield f"{said}, but that member works"
    if incident.kind != "broadcasting" and waiting and not report["queues"]:
        yield "there is no lag, but old messages wait"


def offset_of(incident: Incident, message: Message) -> int:
    return [it for it in list(incident.messages.values()) if (it.broker, it.queue) == (message.broker, message.queue)].index(message)


def names_cause(incident: Incident, report: dict[str, Any] | None) -> bool:
    """Returns whether a report explains the incident. Otherwise the incident counts as unknown."""
    if report is None:
        return False
    causes = {queue["cause"] for queue in report["queues"]} | ({"REFUSED"} if report.get("refusals") else set())
    return bool(causes & true_causes(incident)) if true_causes(incident) else "UNKNOWN" not in causes and not report.get("broadcasts")


def of_doctor(incident: Incident, diagnosis: dict[str, Any]) -> Iterator[str]:
    is_harmless = not true_causes(incident) or incident.truth == "slow"
    for finding in diagnosis["findings"]:
        if finding["check"] == "lag" and finding["subject"] == f"consumer group {incident.group}" and is_harmless:
            yield f"doctor warns that it {finding['problem']}"


def of_history(incident: Incident, message: Message, before: dict[str, set[str]], row: dict[str, Any], was_restored: bool) -> Iterator[str]:
    """`before` is what the application had seen before the history was requested."""
    body, now, state = message.body, incident.seen, row["state"]
    # A restore takes back what was consumed after the backup.
    had_received = body in before["got"] and not was_restored
    is_true = {
        "CONSUMED": body in now["done"],
        "FILTERED": not incident.wants(message),
        "WAITING": not had_received or "no consumer has received" not in row["reason"],
        "IN_FLIGHT": incident.wants(message),
        "RETRYING": body in now["failed"] or incident.kind in ("simple", "grpc-push", "fifo", "lite"),
        "DEAD_LETTER": body in now["failed"],
        "UNKNOWN": True,
    }
    if not is_true.get(state, False):
        yield f"the history of {body} is {state} ({row['reason']})"
    if body in before["failed"] and state == "IN_FLIGHT" and incident.is_ordered and row["attempts"] == 0 and not row.get("hasLocalRetries"):
        yield f"the history of {body} shows no failure"


def samples(incident: Incident) -> list[Message]:
    settled = [message for message in list(incident.messages.values()) if message.sent_at < time.monotonic() - 5]
    return [settled[0], settled[len(settled) // 2], settled[-1], *filter(lambda message: message.body == "poison", settled)]
