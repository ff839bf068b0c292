// franz-go as the member of a group that ../../README.md describes.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	. "clients/cli"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	topic, group, protocol := os.Args[1], os.Args[2], os.Args[3]
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(Bootstrap, ",")...), kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group),
		kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.HeartbeatInterval(300 * time.Millisecond),
		kgo.MetadataMinAge(200 * time.Millisecond), kgo.MetadataMaxAge(2 * time.Second),
		kgo.FetchMaxWait(500 * time.Millisecond), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
		kgo.OnPartitionsAssigned(reporter("assigned")), kgo.OnPartitionsLost(reporter("lost")),
		kgo.OnPartitionsRevoked(func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
			commit(client)
			reporter("revoked")(ctx, client, partitions)
		}),
	}
	switch protocol {
	case "consumer":
		options = append(options, kgo.ServerSideBalancer())
	case "eager":
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	}
	if strings.HasPrefix(topic, "^") {
		options = append(options, kgo.ConsumeRegex())
	}
	if id := os.Getenv("KAFKA_INSTANCE_ID"); id != "" {
		options = append(options, kgo.InstanceID(id))
	}
	client := Must(kgo.NewClient(options...))
	running, stop := context.WithCancel(context.Background())
	go func() {
		Must(io.ReadAll(os.Stdin))
		stop()
	}()
	for running.Err() == nil {
		read(running, client)
	}
	client.CloseAllowingRebalance()
}

func read(running context.Context, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(running, 300*time.Millisecond)
	defer cancel()
	defer client.AllowRebalance()
	var values []any
	for _, record := range client.PollFetches(ctx).Records() {
		values = append(values, string(record.Value))
	}
	if len(values) > 0 {
		report("read", values)
	}
	commit(client)
}

// A commit fails during a rebalance or a failover. The next one has its offsets too.
func commit(client *kgo.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := client.CommitUncommittedOffsets(ctx); err != nil {
		log.Print(err)
	}
}

func reporter(kind string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
		pairs := []any{}
		for topic, indexes := range partitions {
			for _, index := range indexes {
				pairs = append(pairs, []any{topic, index})
			}
		}
		report(kind, pairs)
	}
}

func report(kind string, values []any) {
	fmt.Printf("%s\n", Must(json.Marshal([]any{time.Now().UnixMilli(), kind, values})))
}
