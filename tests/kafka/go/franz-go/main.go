package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	. "clients/cli"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var ctx = context.Background()

func main() {
	Commands{Create: create, Produce: produce, Read: read, Consume: consume, Copy: copyRecords}.Run()
}

func withConnection(options ...kgo.Opt) []kgo.Opt {
	options = append(options, kgo.SeedBrokers(Bootstrap))
	if os.Getenv("KAFKA_GROUP_PROTOCOL") == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	if tls := TLS(); tls != nil {
		login := plain.Auth{User: Username, Pass: Password}.AsMechanism()
		switch auth := (scram.Auth{User: Username, Pass: Password}); Mechanism {
		case "SCRAM-SHA-256":
			login = auth.AsSha256Mechanism()
		case "SCRAM-SHA-512":
			login = auth.AsSha512Mechanism()
		}
		options = append(options, kgo.DialTLSConfig(tls), kgo.SASL(login))
	}
	return options
}

func connect(options ...kgo.Opt) *kgo.Client {
	client := Must(kgo.NewClient(withConnection(options...)...))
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

// The session sends the offsets with a commit, and goes back to them after an abort.
func copyRecords(topic, group, output string, partitions int32, ends []string) {
	session := Must(kgo.NewGroupTransactSession(withConnection(
		kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.TransactionalID(group), kgo.RecordPartitioner(kgo.ManualPartitioner()),
	)...))
	defer session.Close()
	for _, end := range ends {
		var polled []*kgo.Record
		for len(polled) == 0 {
			fetches := session.PollRecords(ctx, 1)
			Check(fetches.Err())
			polled = fetches.Records()
		}
		var copies []*kgo.Record
		for partition := range partitions {
			copies = append(copies, &kgo.Record{Topic: output, Partition: partition, Value: polled[0].Value})
		}
		Check(session.Begin())
		Check(session.ProduceSync(ctx, copies...).FirstErr())
		if commits := end == "commit"; Must(session.End(ctx, kgo.TransactionEndTry(commits))) != commits {
			log.Fatal("the session did not ", end)
		}
	}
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
