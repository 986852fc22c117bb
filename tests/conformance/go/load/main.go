// The Go clients of tests/scaling/run. Arguments: NAMESRV USER PASSWORD STOP_FILE. The output is that of Load.java.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const topic = "Orders"

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// consume fails the first delivery of every tenth message.
func consume(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	id := string(messages[0].Body)
	if messages[0].ReconsumeTimes == 0 && strings.HasSuffix(id, "7") {
		return consumer.ConsumeRetryLater, nil
	}
	fmt.Println("received go", id)
	return consumer.ConsumeSuccess, nil
}

func main() {
	namesrv, stopFile := []string{os.Args[1]}, os.Args[4]
	credentials := primitive.Credentials{AccessKey: os.Args[2], SecretKey: os.Args[3]}
	rlog.SetLogLevel("error")

	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer(namesrv), consumer.WithGroupName("go"),
		consumer.WithCredentials(credentials), consumer.WithInstance("consumer"))
	check(err)
	check(c.Subscribe(topic, consumer.MessageSelector{}, consume))
	check(c.Start())

	p, err := rocketmq.NewProducer(producer.WithNameServer(namesrv), producer.WithGroupName("go-producer"),
		producer.WithCredentials(credentials), producer.WithInstanceName("producer"),
		producer.WithRetry(0), producer.WithSendMsgTimeout(10*time.Second))
	check(err)
	check(p.Start())
	for sequence := 0; ; sequence++ {
		if _, err := os.Stat(stopFile); err == nil {
			break
		}
		id := fmt.Sprint("go-", sequence)
		result, err := p.SendSync(context.Background(), primitive.NewMessage(topic, []byte(id)))
		if err == nil && result.Status == primitive.SendOK {
			fmt.Println("sent", id)
		} else {
			fmt.Println("failed", id, result, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
	fmt.Println("stopped go")
	select {}
}
