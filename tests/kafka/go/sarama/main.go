package main

import (
	"context"
	"sync/atomic"

	. "clients/cli"

	"github.com/IBM/sarama"
)

func main() {
	Commands{Create: create, Produce: produce, Consume: consume}.Run()
}

func connect() sarama.Client {
	config := sarama.NewConfig()
	// The synchronous producer demands this.
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	if tls := TLS(); tls != nil {
		config.Net.TLS.Enable, config.Net.TLS.Config = true, tls
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, Username, Password
	}
	return Must(sarama.NewClient([]string{Bootstrap}, config))
}

func create(topic string, partitions int32) {
	admin := Must(sarama.NewClusterAdminFromClient(connect()))
	Check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1}, false))
}

func produce(topic string) {
	var records []*sarama.ProducerMessage
	headers := []sarama.RecordHeader{{Key: []byte("origin"), Value: []byte("test")}}
	for key, value := range InputRecords {
		records = append(records, &sarama.ProducerMessage{
			Topic: topic, Key: sarama.ByteEncoder(key), Value: sarama.ByteEncoder(value), Headers: headers,
		})
	}
	Check(Must(sarama.NewSyncProducerFromClient(connect())).SendMessages(records))
}

func consume(topic, group string, count int32) {
	consumer := Must(sarama.NewConsumerGroupFromClient(group, connect()))
	ctx, stop := context.WithCancel(context.Background())
	handler := printer{count: count, stop: stop}
	for ctx.Err() == nil {
		Check(consumer.Consume(ctx, []string{topic}, &handler))
	}
	Check(consumer.Close())
}

// A printer prints `count` values and then calls `stop`.
type printer struct {
	count int32
	stop  func()
}

func (*printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (p *printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		PrintValue(record.Value)
		session.MarkMessage(record, "")
		if atomic.AddInt32(&p.count, -1) == 0 {
			p.stop()
		}
	}
	return nil
}
