// franz-go behind the command line of ../README.md.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

var ctx = context.Background()

func main() {
	number := func(at int) int32 { return int32(must(strconv.Atoi(os.Args[at]))) }
	switch command, topic := os.Args[1], os.Args[2]; command {
	case "create":
		must(kadm.NewClient(connect()).CreateTopic(ctx, number(3), 1, nil, topic))
	case "produce":
		produce(topic)
	case "read":
		read(topic, number(3), number(4))
	default:
		log.Fatal("unknown command ", command)
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(os.Getenv("KAFKA_BOOTSTRAP")))
	if ca := os.Getenv("KAFKA_CA"); ca != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(ca)))
		login := plain.Auth{User: os.Getenv("KAFKA_USERNAME"), Pass: os.Getenv("KAFKA_PASSWORD")}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(login.AsMechanism()))
	}
	client := must(kgo.NewClient(options...))
	check(client.Ping(ctx))
	return client
}

func produce(topic string) {
	var records []*kgo.Record
	headers := []kgo.RecordHeader{{Key: "origin", Value: []byte("test")}}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		key, value, _ := strings.Cut(lines.Text(), " ")
		records = append(records, &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(value), Headers: headers})
	}
	check(connect().ProduceSync(ctx, records...).FirstErr())
}

func read(topic string, partitions, count int32) {
	offsets := map[int32]kgo.Offset{}
	for partition := range partitions {
		offsets[partition] = kgo.NewOffset().AtStart()
	}
	client := connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets}))
	for count > 0 {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			fmt.Printf("%d %d %s %s", record.Partition, record.Offset, record.Key, record.Value)
			for _, header := range record.Headers {
				fmt.Printf(" %s=%s", header.Key, header.Value)
			}
			fmt.Println()
			count--
		}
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
