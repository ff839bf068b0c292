package main

import (
	"context"
	"sync/atomic"

	. "clients/cli"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

func main() {
	Commands{Create: create, Produce: produce, Consume: consume, Copy: copyRecords}.Run()
}

func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	// The synchronous producer demands this.
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	if tls := TLS(); tls != nil {
		config.Net.TLS.Enable, config.Net.TLS.Config = true, tls
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, Username, Password
		config.Net.SASL.Mechanism = sarama.SASLMechanism(Mechanism)
		config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{} }
	}
	return config
}

// sarama leaves the messages of SCRAM to a library.
type scramClient struct{ *scram.ClientConversation }

func (client *scramClient) Begin(user, password, actingAs string) error {
	hash := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}[Mechanism]
	client.ClientConversation = Must(hash.NewClientUnprepped(user, password, actingAs)).NewConversation()
	return nil
}

func connect() sarama.Client {
	return Must(sarama.NewClient([]string{Bootstrap}, newConfig()))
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

func copyRecords(topic, group, output string, partitions int32, ends []string) {
	config := newConfig()
	config.Consumer.IsolationLevel, config.Consumer.Offsets.AutoCommit.Enable = sarama.ReadCommitted, false
	config.Producer.Transaction.ID, config.Producer.Partitioner = group, sarama.NewManualPartitioner
	// A transactional producer demands these.
	config.Producer.Idempotent, config.Producer.RequiredAcks, config.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	producer := Must(sarama.NewSyncProducer([]string{Bootstrap}, config))
	consumer := Must(sarama.NewConsumerGroup([]string{Bootstrap}, group, config))
	Check(consumer.Consume(context.Background(), []string{topic}, claimHandler(func(records <-chan *sarama.ConsumerMessage) {
		var record *sarama.ConsumerMessage
		for _, end := range ends {
			if record == nil {
				record = <-records
			}
			var copies []*sarama.ProducerMessage
			for partition := range partitions {
				value := sarama.ByteEncoder(record.Value)
				copies = append(copies, &sarama.ProducerMessage{Topic: output, Partition: partition, Value: value})
			}
			Check(producer.BeginTxn())
			Check(producer.SendMessages(copies))
			Check(producer.AddMessageToTxn(record, group, nil))
			if end == "commit" {
				Check(producer.CommitTxn())
				record = nil
			} else {
				Check(producer.AbortTxn())
			}
		}
	})))
	Check(consumer.Close())
	Check(producer.Close())
}

// A claimHandler gets the records of a partition. The session ends when it returns.
type claimHandler func(records <-chan *sarama.ConsumerMessage)

func (claimHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (claimHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handle claimHandler) ConsumeClaim(_ sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	handle(claim.Messages())
	return nil
}
