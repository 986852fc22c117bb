// The counterpart of client.py, with the same arguments and output. The SDK has no lite simple consumer.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync/atomic"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

const (
	pause     = 100 * time.Millisecond
	invisible = 10 * time.Second
	// The SDK has no default for the await duration.
	await = 5 * time.Second
)

var keys = []string{"a", "b", "c"}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func failed(what string, err error) {
	log.Printf("%s failed: %v", what, err)
	time.Sleep(pause)
}

func receiveOnce(consumer rmq.SimpleConsumer) error {
	messages, err := consumer.Receive(context.Background(), 16, invisible)
	if err != nil {
		return err
	}
	for _, message := range messages {
		fmt.Printf("simple %s\n", message.GetBody())
		if err := consumer.Ack(context.Background(), message); err != nil {
			return err
		}
	}
	return nil
}

func send(producer rmq.Producer, topic, key string, number int, lite bool) {
	message := &rmq.Message{Topic: topic, Body: fmt.Appendf(nil, "%s %d", key, number)}
	if lite {
		message.SetLiteTopic(key)
	} else {
		message.SetMessageGroup(key)
	}
	for {
		_, err := producer.Send(context.Background(), message)
		if err == nil {
			fmt.Printf("sent %s %d\n", key, number)
			return
		}
		failed("send", err)
	}
}

func config(endpoint, group string) *rmq.Config {
	return &rmq.Config{Endpoint: endpoint, ConsumerGroup: group, Credentials: &credentials.SessionCredentials{}}
}

var listener = &rmq.FuncMessageListener{Consume: func(message *rmq.MessageView) rmq.ConsumerResult {
	fmt.Printf("push %s\n", message.GetBody())
	return rmq.SUCCESS
}}

func startConsumers(endpoint, topic string) {
	subscriptions := map[string]*rmq.FilterExpression{topic: rmq.SUB_ALL}
	simple, err := rmq.NewSimpleConsumer(config(endpoint, topic+"-simple"),
		rmq.WithSimpleSubscriptionExpressions(subscriptions), rmq.WithSimpleAwaitDuration(await))
	check(err)
	push, err := rmq.NewPushConsumer(config(endpoint, topic+"-push"),
		rmq.WithPushSubscriptionExpressions(subscriptions), rmq.WithPushAwaitDuration(await), rmq.WithPushMessageListener(listener))
	check(err)
	check(simple.Start())
	check(push.Start())
	go func() {
		for {
			if err := receiveOnce(simple); err != nil {
				failed("receive or ack", err)
			}
		}
	}()
}

func startLiteConsumer(endpoint, topic string) {
	push, err := rmq.NewLitePushConsumer(config(endpoint, topic+"-push"), rmq.NewLitePushConsumerConfig(topic, invisible),
		rmq.WithPushAwaitDuration(await), rmq.WithPushMessageListener(listener))
	check(err)
	check(push.Start())
	for _, key := range keys {
		for err := push.SubscribeLite(key); err != nil; err = push.SubscribeLite(key) {
			failed("subscribe", err)
		}
	}
}

func main() {
	endpoint, topic, lite := os.Args[1], os.Args[2], len(os.Args) > 3
	if lite {
		startLiteConsumer(endpoint, topic)
	} else {
		startConsumers(endpoint, topic)
	}
	producer, err := rmq.NewProducer(config(endpoint, ""), rmq.WithTopics(topic))
	check(err)
	check(producer.Start())

	var stopped atomic.Bool
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		check(err)
		stopped.Store(true)
	}()
	for number := 0; !stopped.Load(); number++ {
		for _, key := range keys {
			send(producer, topic, key, number, lite)
			time.Sleep(pause)
		}
	}
	fmt.Println("done")
	select {}
}
