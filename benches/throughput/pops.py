"""Drains one queue with POP, in order or not."""

import time
from itertools import batched

from counting import java
from counting.paths import PULLED, connect
from gaps import Row
from harness import remoting

from .cluster import BACKLOG, Target, cpu_seconds

ORDER_REVIVE_QID = 999


def drain(target: Target, group: str, is_ordered: bool, in_flight: int) -> list[Row]:
    """Pops the first queue of the backlog. Each acknowledgement has a write of its own, as those of a client's threads do."""
    (master,) = target.masters()
    remoting.call(master, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {"groupName": group})
    queue = {"topic": BACKLOG, "consumerGroup": group, "queueId": 0}
    messages, cpu, end = 0, sum(map(cpu_seconds, target.pids)), time.monotonic() + target.options.seconds
    with connect(master) as connection:
        while time.monotonic() < end:
            (popped,) = java.exchange(connection, [java.request(
                "200050-POP_MESSAGE-request", b"", **queue, maxMsgNums=PULLED, bornTime=java.now_ms(), invisibleTime=600_000, pollTime=0, initMode=0,
                order=str(is_ordered).lower())])
            fields, offsets = popped.fields, [offset for _, offset in java.offsets(popped.body)]
            revive = ORDER_REVIVE_QID if is_ordered else fields["reviveQid"]
            delivery = f"{offsets[0]} {fields['popTime']} {fields['invisibleTime']} {revive} 0 broker-a 0"
            for together in batched(offsets, in_flight, strict=False):
                for offset in together:
                    connection.sendall(java.request("200051-ACK_MESSAGE-request", b"", **queue, offset=offset, extraInfo=f"{delivery} {offset}"))
                if any(remoting.read_frame(connection).code for _ in together):
                    raise RuntimeError("an acknowledgement was rejected")
            messages += len(offsets)
    return [{"msgs_per_s": messages / target.options.seconds, "cpu_us": (sum(map(cpu_seconds, target.pids)) - cpu) * 1e6 / messages}]
