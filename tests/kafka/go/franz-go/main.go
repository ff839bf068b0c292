package main

import (
	"context"
	"errors"
	"fmt"

	. "clients/cli"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

var ctx = context.Background()

func main() {
	Commands{Create: create, Produce: produce, Read: read, Consume: consume}.Run()
}

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(Bootstrap))
	if tls := TLS(); tls != nil {
		login := plain.Auth{User: Username, Pass: Password}
		options = append(options, kgo.DialTLSConfig(tls), kgo.SASL(login.AsMechanism()))
	}
	client := Must(kgo.NewClient(options...))
	Check(client.Ping(ctx))
	return client
}

func create(topic string, partitions int32) {
	Must(kadm.NewClient(connect()).CreateTopic(ctx, partitions, 1, nil, topic))
}

func produce(topic string) {
	var records []*kgo.Record
	headers := []kgo.RecordHeader{{Key: "origin", Value: []byte("test")}}
	for key, value := range InputRecords {
		records = append(records, &kgo.Record{Topic: topic, Key: key, Value: value, Headers: headers})
	}
	Check(connect().ProduceSync(ctx, records...).FirstErr())
}

func read(topic string, partitions, count int32) {
	offsets := map[int32]kgo.Offset{}
	for partition := range partitions {
		offsets[partition] = kgo.NewOffset().AtStart()
	}
	client := connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets}))
	// Each record is printed when it comes, because a test may wait for it before it writes the next.
	for count > 0 {
		for _, record := range poll(client, 1) {
			fmt.Printf("%d %d %s %s", record.Partition, record.Offset, record.Key, record.Value)
			for _, header := range record.Headers {
				fmt.Printf(" %s=%s", header.Key, header.Value)
			}
			fmt.Println()
			count--
		}
	}
}

func consume(topic, group string, count int32) {
	client := connect(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group))
	for _, record := range poll(client, count) {
		PrintValue(record.Value)
	}
	Check(client.CommitUncommittedOffsets(ctx))
	client.Close()
}

func poll(client *kgo.Client, count int32) (records []*kgo.Record) {
	for len(records) < int(count) {
		fetches := client.PollFetches(ctx)
		// With this error the client tells that it has gone back to where the broker has lost records. It goes on.
		if loss := (*kgo.ErrDataLoss)(nil); !errors.As(fetches.Err(), &loss) {
			Check(fetches.Err())
		}
		records = append(records, fetches.Records()...)
	}
	return records
}
