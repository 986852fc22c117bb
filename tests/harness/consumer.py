"""A consumer that reads nothing, and reports what a test tells it to."""

import json
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from . import remoting

HEART_BEAT, GET_CONSUMER_RUNNING_INFO = 34, 307


@contextmanager
def orderly_consumer(connection: socket.socket, client: str, group: str, topic: str, queues: Sequence[int], state: Mapping[str, object]) -> Iterator[None]:
    """Reports these queues of broker-a as its own, each with this state."""
    subscriptions = [{"topic": topic, "subString": "*"}]
    data = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "subscriptionDataSet": subscriptions}
    table = {json.dumps({"topic": topic, "brokerName": "broker-a", "queueId": queue}): state for queue in queues}
    properties = {"PROP_CONSUME_TYPE": "CONSUME_PASSIVELY", "PROP_CONSUMEORDERLY": "true", "consumeMessageBatchMaxSize": "1"}
    info = json.dumps({"properties": properties, "mqTable": table, "subscriptionSet": subscriptions}).encode()

    def respond() -> None:
        with suppress(ConnectionError):
            while True:
                if (request := remoting.read_frame(connection)).code == GET_CONSUMER_RUNNING_INFO:
                    connection.sendall(remoting.encode(0, {}, info, request.opaque, remoting.RESPONSE_FLAG))

    connection.sendall(remoting.encode(HEART_BEAT, {}, {"clientID": client, "consumerDataSet": [data]}))
    responder = threading.Thread(target=respond)
    responder.start()
    try:
        yield
    finally:
        connection.shutdown(socket.SHUT_RDWR)
        responder.join()
