// franz-go as the member of a share group that ../../README.md describes.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	. "clients/cli"

	"github.com/twmb/franz-go/pkg/kgo"
)

var acks = map[string]kgo.AckStatus{"release": kgo.AckRelease, "reject": kgo.AckReject}

func main() {
	client := Must(kgo.NewClient(
		kgo.SeedBrokers(strings.Split(Bootstrap, ",")...), kgo.ConsumeTopics(os.Args[1]), kgo.ShareGroup(os.Args[2]),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	))
	defer client.Close()
	running, stop := context.WithCancel(context.Background())
	go func() {
		Must(io.ReadAll(os.Stdin))
		stop()
	}()
	for running.Err() == nil {
		for _, record := range client.PollFetches(running).Records() {
			value := string(record.Value)
			fmt.Printf("%s\n", Must(json.Marshal([]any{time.Now().UnixMilli(), "read", []string{value}})))
			record.Ack(cmp.Or(acks[value], kgo.AckAccept))
		}
	}
}
