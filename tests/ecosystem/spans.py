"""Reads the spans that OpenTelemetry's `logging-otlp` exporter prints."""

import json
import re
from collections.abc import Iterator
from typing import Any

PRODUCER, CONSUMER = 4, 5


def spans(log: str) -> Iterator[dict[str, Any]]:
    for line in re.findall(r'(\{"resource":.*)\n', log):
        for scope in json.loads(line)["scopeSpans"]:
            yield from scope["spans"]


def continued(log: str) -> set[tuple[str, str]]:
    """Returns the consumer group and message ID of each consumer span that continues the trace of that message's send."""
    def attribute(span: dict[str, Any], key: str) -> str:
        return next((entry["value"]["stringValue"] for entry in span["attributes"] if entry["key"] == key), "")

    every = list(spans(log))
    sends = {(span["traceId"], span["spanId"]): attribute(span, "messaging.message.id") for span in every if span["kind"] == PRODUCER}
    return {
        # Only the spans of the gRPC client name their group.
        (attribute(span, "messaging.rocketmq.client_group") or "remoting", message)
        for span in every
        if span["kind"] == CONSUMER and (message := attribute(span, "messaging.message.id")) == sends.get((span["traceId"], span.get("parentSpanId")))
    }
