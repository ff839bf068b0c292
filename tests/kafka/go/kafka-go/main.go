package main

import (
	"context"
	"time"

	. "clients/cli"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/plain"
)

var ctx = context.Background()

func main() {
	Commands{Create: create, Produce: produce, Consume: consume}.Run()
}

func dialer() *kafka.Dialer {
	if tls := TLS(); tls != nil {
		return &kafka.Dialer{TLS: tls, SASLMechanism: plain.Mechanism{Username: Username, Password: Password}}
	}
	return kafka.DefaultDialer
}

func create(topic string, partitions int32) {
	connection := Must(dialer().Dial("tcp", Bootstrap))
	Check(connection.CreateTopics(kafka.TopicConfig{Topic: topic, NumPartitions: int(partitions), ReplicationFactor: 1}))
}

func produce(topic string) {
	var records []kafka.Message
	headers := []kafka.Header{{Key: "origin", Value: []byte("test")}}
	for key, value := range InputRecords {
		records = append(records, kafka.Message{Key: key, Value: value, Headers: headers})
	}
	config := kafka.WriterConfig{Brokers: []string{Bootstrap}, Dialer: dialer(), Topic: topic, Balancer: &kafka.Hash{}}
	Check(kafka.NewWriter(config).WriteMessages(ctx, records...))
}

func consume(topic, group string, count int32) {
	// Close waits for the last fetch, by default for ten seconds.
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: []string{Bootstrap}, Dialer: dialer(), Topic: topic, GroupID: group, MaxWait: time.Second,
	})
	for range count {
		PrintValue(Must(reader.ReadMessage(ctx)).Value)
	}
	Check(reader.Close())
}
