// The tour sends and receives each kind of message, and exits with 1 if one does not arrive as expected.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

var (
	nameServers = strings.Split(os.Getenv("NAMESRV_ADDR"), ";")
	credentials = primitive.Credentials{AccessKey: os.Getenv("ROCKETMQ_ACCESS_KEY"), SecretKey: os.Getenv("ROCKETMQ_SECRET_KEY")}
)

var (
	shop      rocketmq.Producer
	all       = consumer.MessageSelector{Type: consumer.TAG, Expression: "*"}
	inbox     = make(chan string, 16)
	seen      sync.Map
	shutdowns []func() error
)

func main() {
	rlog.SetLogLevel("error")
	var err error
	shop, err = rocketmq.NewProducer(producer.WithNameServer(nameServers), producer.WithCredentials(credentials),
		producer.WithGroupName("shop"), producer.WithQueueSelector(producer.NewHashQueueSelector()))
	must(err)
	must(shop.Start())
	filters()
	ordering()
	transactions()
	timers()
	deadLetters()
	for _, shutdown := range append(shutdowns, shop.Shutdown) {
		must(shutdown())
	}
}

func retry(send func(context.Context) (*primitive.SendResult, error)) error {
	for attempt := 1; ; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		result, err := send(ctx)
		cancel()
		if err == nil && result.Status != primitive.SendOK {
			err = fmt.Errorf("send status %d", result.Status)
		}
		if err == nil || attempt == 10 {
			return err
		}
		time.Sleep(time.Duration(attempt) * 200 * time.Millisecond)
	}
}

func send(message *primitive.Message) {
	must(retry(func(ctx context.Context) (*primitive.SendResult, error) { return shop.SendSync(ctx, message) }))
}

func filters() {
	for _, amount := range []string{"20", "500"} {
		order := primitive.NewMessage("orders", []byte("order of "+amount)).WithTag("paid")
		order.WithProperty("amount", amount)
		send(order)
	}
	receive("review", "orders", consumer.MessageSelector{Type: consumer.SQL92, Expression: "amount > 100"}, process)
	expect("order of 500")
}

func ordering() {
	for _, step := range []string{"created", "paid", "shipped"} {
		send(primitive.NewMessage("steps", []byte(step)).WithShardingKey("order-17"))
	}
	receive("tracking", "steps", all, process, consumer.WithConsumerOrder(true))
	expect("created", "paid", "shipped")
}

type invoices struct{ database sync.Map }

func (i *invoices) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	i.database.Store(message.GetKeys(), true)
	return primitive.CommitMessageState
}

func (i *invoices) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	if _, found := i.database.Load(message.GetKeys()); found {
		return primitive.CommitMessageState
	}
	return primitive.UnknowState
}

func transactions() {
	billing, err := rocketmq.NewTransactionProducer(&invoices{}, producer.WithNameServer(nameServers),
		producer.WithCredentials(credentials), producer.WithGroupName("billing"), producer.WithInstanceName("billing"))
	must(err)
	must(billing.Start())
	shutdowns = append(shutdowns, billing.Shutdown)
	invoice := primitive.NewMessage("invoices", []byte("invoice")).WithKeys([]string{"invoice-17"})
	must(retry(func(ctx context.Context) (*primitive.SendResult, error) {
		result, err := billing.SendMessageInTransaction(ctx, invoice)
		if err != nil {
			return nil, err
		}
		return result.SendResult, nil
	}))
	receive("accounting", "invoices", all, process)
	expect("invoice")
}

func timers() {
	reminder := primitive.NewMessage("reminders", []byte("reminder"))
	reminder.WithProperty("TIMER_DELIVER_MS", strconv.FormatInt(time.Now().Add(3*time.Second).UnixMilli(), 10))
	send(reminder)
	receive("mail", "reminders", all, process)
	expect("reminder")
}

func deadLetters() {
	send(primitive.NewMessage("refunds", []byte("invalid refund")))
	receive("refunding", "refunds", all, func(ctx context.Context, _ ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		attempt, _ := primitive.GetConcurrentlyCtx(ctx)
		attempt.DelayLevelWhenNextConsume = -1 // No retry can help.
		return consumer.ConsumeRetryLater, nil
	})
	receive("support", "%DLQ%refunding", all, process)
	expect("invalid refund")
}

type listener func(context.Context, ...*primitive.MessageExt) (consumer.ConsumeResult, error)

func receive(group, topic string, filter consumer.MessageSelector, listen listener, options ...consumer.Option) {
	client, err := rocketmq.NewPushConsumer(append(options, consumer.WithNameServer(nameServers), consumer.WithCredentials(credentials),
		consumer.WithGroupName(group), consumer.WithInstance(fmt.Sprint(group, os.Getpid())),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))...)
	must(err)
	must(client.Subscribe(topic, filter, listen))
	must(client.Start())
	shutdowns = append(shutdowns, client.Shutdown)
}

// process ignores a duplicate.
func process(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range messages {
		if _, isDuplicate := seen.LoadOrStore(string(message.Body), true); !isDuplicate {
			inbox <- string(message.Body)
		}
	}
	return consumer.ConsumeSuccess, nil
}

func expect(bodies ...string) {
	for _, expected := range bodies {
		select {
		case body := <-inbox:
			if body != expected {
				log.Fatalf("expected %s, but received %s", expected, body)
			}
			fmt.Println("received", body)
		case <-time.After(2 * time.Minute):
			log.Fatalf("timed out waiting for %s", expected)
		}
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
