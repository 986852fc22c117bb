"""A FIFO producer, a simple consumer and a push consumer, with the SDK's default settings. client.mjs, go/ and rust/ do the same.

Usage: client.py ENDPOINT TOPIC [lite]

With `lite`, each key is a lite topic instead of a message group.

Prints `ROLE KEY NUMBER` for each acknowledged send and each delivery. Stops sending when standard input ends, and prints `done`.
"""

import itertools
import os
import sys
import threading
import time

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    LitePushConsumer,
    LiteSimpleConsumer,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    SimpleConsumer,
)

KEYS = ["a", "b", "c"]
PAUSE_S = 0.1
INVISIBLE_S = 10
endpoint, topic, *lite = sys.argv[1:]
config = ClientConfiguration(endpoint, Credentials())


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def failed(what: str, error: Exception) -> None:
    print(f"{what} failed: {error}", file=sys.stderr, flush=True)
    time.sleep(PAUSE_S)


class Listener(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        report(f"push {message.body.decode()}")
        return ConsumeResult.SUCCESS


def receive(consumer: SimpleConsumer) -> None:
    while True:
        try:
            for message in consumer.receive(16, INVISIBLE_S) or []:
                report(f"simple {message.body.decode()}")
                consumer.ack(message)
        except Exception as error:
            failed("receive or ack", error)


def send(producer: Producer, key: str, number: int) -> None:
    message = Message()
    message.topic = topic
    if lite:
        message.lite_topic = key
    else:
        message.message_group = key
    message.body = f"{key} {number}".encode()
    while True:
        try:
            producer.send(message)
        except Exception as error:
            failed("send", error)
        else:
            report(f"sent {key} {number}")
            return


def main() -> None:
    simple: SimpleConsumer
    push: PushConsumer
    if lite:
        simple = LiteSimpleConsumer(topic, config, f"{topic}-simple")
        push = LitePushConsumer(config, f"{topic}-push", topic, Listener())
    else:
        simple = SimpleConsumer(config, f"{topic}-simple", {topic: FilterExpression()})
        push = PushConsumer(config, f"{topic}-push", Listener(), {topic: FilterExpression()})
    producer = Producer(config, (topic,))
    for client in (simple, push, producer):
        client.startup()
    if isinstance(simple, LiteSimpleConsumer) and isinstance(push, LitePushConsumer):
        for key in KEYS:
            simple.subscribe_lite(key)
            push.subscribe_lite(key)
    threading.Thread(target=receive, args=(simple,), daemon=True).start()
    stdin = threading.Thread(target=sys.stdin.read)
    stdin.start()
    for number in itertools.takewhile(lambda _: stdin.is_alive(), itertools.count()):
        for key in KEYS:
            send(producer, key, number)
            time.sleep(PAUSE_S)
    report("done")
    threading.Event().wait()


if __name__ == "__main__":
    main()
