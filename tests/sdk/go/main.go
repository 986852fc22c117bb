// The counterpart of client.py, with the same arguments and output.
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

func send(producer rmq.Producer, topic, key string, number int) {
	message := &rmq.Message{Topic: topic, Body: fmt.Appendf(nil, "%s %d", key, number)}
	message.SetMessageGroup(key)
	for {
		_, err := producer.Send(context.Background(), message)
		if err == nil {
			fmt.Printf("sent %s %d\n", key, number)
			return
		}
		failed("send", err)
	}
}

func main() {
	endpoint, topic := os.Args[1], os.Args[2]
	config := func(group string) *rmq.Config {
		return &rmq.Config{Endpoint: endpoint, ConsumerGroup: group, Credentials: &credentials.SessionCredentials{}}
	}
	subscriptions := map[string]*rmq.FilterExpression{topic: rmq.SUB_ALL}
	listener := &rmq.FuncMessageListener{Consume: func(message *rmq.MessageView) rmq.ConsumerResult {
		fmt.Printf("push %s\n", message.GetBody())
		return rmq.SUCCESS
	}}

	simple, err := rmq.NewSimpleConsumer(config(topic+"-simple"),
		rmq.WithSimpleSubscriptionExpressions(subscriptions), rmq.WithSimpleAwaitDuration(await))
	check(err)
	push, err := rmq.NewPushConsumer(config(topic+"-push"),
		rmq.WithPushSubscriptionExpressions(subscriptions), rmq.WithPushAwaitDuration(await), rmq.WithPushMessageListener(listener))
	check(err)
	producer, err := rmq.NewProducer(config(""), rmq.WithTopics(topic))
	check(err)
	check(simple.Start())
	check(push.Start())
	check(producer.Start())

	go func() {
		for {
			if err := receiveOnce(simple); err != nil {
				failed("receive or ack", err)
			}
		}
	}()
	var stopped atomic.Bool
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		check(err)
		stopped.Store(true)
	}()
	for number := 0; !stopped.Load(); number++ {
		for _, key := range keys {
			send(producer, topic, key, number)
			time.Sleep(pause)
		}
	}
	fmt.Println("done")
	select {}
}
