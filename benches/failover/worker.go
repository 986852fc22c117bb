// The stock Go client on its default settings. clients.py describes the arguments and the output.
// This file is built with the go.mod of the conformance kit.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

var (
	namesrv  []string
	name     string
	interval time.Duration
	stopping atomic.Bool

	// The client signs nothing while these are empty.
	credentials = primitive.Credentials{AccessKey: os.Getenv("ROCKETMQ_ACCESS_KEY"), SecretKey: os.Getenv("ROCKETMQ_SECRET_KEY")}
)

func main() {
	namesrv, name = strings.Split(os.Args[1], ";"), os.Args[2]
	interval = time.Duration(must(strconv.Atoi(os.Args[3]))) * time.Millisecond
	for _, role := range strings.Split(os.Args[4], ",") {
		switch role {
		case "ordered":
			ordered()
		case "transactional":
			transactional()
		default:
			consume(role)
		}
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		stopping.Store(true)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func report(role, event string, sequence int64) {
	fmt.Println(time.Now().UnixMilli(), role, event, sequence)
}

func sequenceOf(message *primitive.Message) int64 {
	return must(strconv.ParseInt(string(message.Body), 10, 64))
}

func produce(role string, send func(*primitive.Message) (*primitive.SendResult, error)) {
	var sequence int64
	for ; !stopping.Load(); sequence++ {
		result, err := send(primitive.NewMessage(name+"-"+role, []byte(strconv.FormatInt(sequence, 10))))
		if err == nil && result.Status == primitive.SendOK {
			report(role, "ok", sequence)
		} else {
			report(role, "failed", sequence)
			log.Println(role, sequence, result, err)
		}
		time.Sleep(interval)
	}
	report(role, "stopped", sequence)
}

// Each role has its own client instance, as it has by default in Java.
func producerOptions(role string) []producer.Option {
	return []producer.Option{producer.WithNameServer(namesrv), producer.WithGroupName(name + "-" + role), producer.WithInstanceName(role),
		producer.WithCredentials(credentials)}
}

func ordered() {
	p := must(rocketmq.NewProducer(append(producerOptions("ordered"), producer.WithQueueSelector(producer.NewHashQueueSelector()))...))
	check(p.Start())
	go produce("ordered", func(message *primitive.Message) (*primitive.SendResult, error) {
		return p.SendSync(context.Background(), message.WithShardingKey("key"))
	})
}

type transactions struct {
	committed sync.Map
	finished  atomic.Int64 // the number of sends that have returned
}

func (t *transactions) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	t.committed.Store(sequenceOf(message), true)
	return primitive.CommitMessageState
}

func (t *transactions) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	sequence := sequenceOf(&message.Message)
	if sequence >= t.finished.Load() {
		return primitive.UnknowState
	}
	if _, ok := t.committed.Load(sequence); ok {
		return primitive.CommitMessageState
	}
	return primitive.RollbackMessageState
}

func transactional() {
	state := &transactions{}
	p := must(rocketmq.NewTransactionProducer(state, producerOptions("transactional")...))
	check(p.Start())
	go produce("transactional", func(message *primitive.Message) (*primitive.SendResult, error) {
		defer state.finished.Add(1)
		result, err := p.SendMessageInTransaction(context.Background(), message)
		if err != nil {
			return nil, err
		}
		return result.SendResult, nil
	})
}

func consume(role string) {
	topic, model := name+"-ordered", consumer.Clustering
	if role == "idle" || role == "broadcast" {
		topic = "driver-waker"
	}
	if role == "broadcast" {
		model = consumer.BroadCasting
	}
	c := must(rocketmq.NewPushConsumer(consumer.WithNameServer(namesrv), consumer.WithGroupName(name+"-"+role),
		consumer.WithInstance(role), consumer.WithConsumerOrder(role == "orderly"), consumer.WithConsumerModel(model),
		consumer.WithCredentials(credentials)))
	check(c.Subscribe(topic, consumer.MessageSelector{},
		func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			for _, message := range messages {
				report(role, "ok", sequenceOf(&message.Message))
			}
			return consumer.ConsumeSuccess, nil
		}))
	check(c.Start())
}
