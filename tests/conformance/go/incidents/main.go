// One Go application of tests/incidents. Arguments: NAME KEY=VALUE... It runs until its standard input ends.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	name, settings := os.Args[1], map[string]string{}
	for _, argument := range os.Args[2:] {
		key, value, _ := strings.Cut(argument, "=")
		settings[key] = value
	}
	number := func(key string) int {
		value, err := strconv.Atoi(settings[key])
		check(err)
		return value
	}
	rlog.SetLogLevel("fatal")
	trouble, isOrdered := regexp.MustCompile("^("+settings["trouble"]+")$"), settings["ordered"] == "True"

	consume := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		body := string(messages[0].Body)
		fmt.Println("@", name, "got", body)
		if trouble.MatchString(body) && settings["hangs"] == "True" {
			select {}
		}
		time.Sleep(time.Duration(number("delay")) * time.Millisecond)
		if !trouble.MatchString(body) {
			fmt.Println("@", name, "done", body)
			return consumer.ConsumeSuccess, nil
		}
		fmt.Println("@", name, "failed", body)
		if isOrdered {
			return consumer.SuspendCurrentQueueAMoment, nil
		}
		return consumer.ConsumeRetryLater, nil
	}
	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer([]string{settings["namesrv"]}), consumer.WithInstance(name),
		consumer.WithGroupName(settings["group"]), consumer.WithNamespace(settings["namespace"]), consumer.WithConsumerOrder(isOrdered),
		consumer.WithConsumeGoroutineNums(number("threads")), consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	check(err)
	check(c.Subscribe(settings["topic"], consumer.MessageSelector{Type: consumer.TAG, Expression: settings["filter"]}, consume))
	check(c.Start())
	fmt.Println("@", name, "started -")
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
	check(c.Shutdown())
	fmt.Println("@", name, "stopped -")
}
