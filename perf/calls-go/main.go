// Request and reply through the Go clients of Queen and NATS, with the interface of ../lib/clients/calls.py.
// Queen's payload is a JSON string, and that of NATS is bytes.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"queen.invalid/queen"
)

const (
	usage = `usage: calls-go queen|nats serve|serve-uneven URL
       calls-go queen|nats call URL IN_FLIGHT SECONDS PAYLOAD_BYTES`
	queue   = "echo"
	timeout = 30 * time.Second
	warmup  = 500 * time.Millisecond
	// With serve-uneven, each handler sleeps for a random time up to this.
	workMax = 5 * time.Millisecond
)

// echo makes one call with this text, and returns whether the reply is the same.
type echo func(text []byte) bool

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve(peer, url string, isUneven bool) {
	if peer == "queen" {
		client := must(queen.New([]string{url}, nil))
		fmt.Println("ready")
		log.Fatal(client.Serve(context.Background(), queue, func(_ context.Context, r *queen.Request) (any, error) {
			if isUneven {
				time.Sleep(rand.N(workMax))
			}
			return r.Payload, nil
		}, nil))
	}
	connection := must(nats.Connect(url))
	must(connection.QueueSubscribe(queue, "workers", func(message *nats.Msg) {
		if isUneven {
			time.AfterFunc(rand.N(workMax), func() { must(0, message.Respond(message.Data)) })
		} else {
			must(0, message.Respond(message.Data))
		}
	}))
	must(0, connection.Flush())
	fmt.Println("ready")
	select {}
}

func connect(peer, url string) echo {
	if peer == "queen" {
		client := must(queen.New([]string{url}, &queen.Options{Timeout: timeout}))
		return func(text []byte) bool {
			var reply string
			must(0, client.Call(context.Background(), queue, string(text), &reply, nil))
			return reply == string(text)
		}
	}
	connection := must(nats.Connect(url))
	return func(text []byte) bool { return bytes.Equal(must(connection.Request(queue, text, timeout)).Data, text) }
}

// load returns the time that each call took.
func load(call echo, inFlight int, length time.Duration, payloadBytes int) []time.Duration {
	end, latencies := time.Now().Add(length), make([][]time.Duration, inFlight)
	var callers sync.WaitGroup
	for caller := range inFlight {
		callers.Go(func() {
			text, digits := bytes.Repeat([]byte("0"), payloadBytes), []byte{}
			for number, began := caller, time.Now(); began.Before(end); began = time.Now() {
				number += inFlight
				digits = strconv.AppendInt(digits[:0], int64(number), 10)
				if text = append(text[:max(0, payloadBytes-len(digits))], digits...); !call(text) {
					log.Fatalf("call %d got another reply", number)
				}
				latencies[caller] = append(latencies[caller], time.Since(began))
			}
		})
	}
	callers.Wait()
	return slices.Concat(latencies...)
}

func measure(call echo, inFlight int, length time.Duration, payloadBytes int) {
	load(call, inFlight, warmup, payloadBytes)
	fmt.Println("start")
	began := time.Now()
	latencies := load(call, inFlight, length, payloadBytes)
	result := map[string]any{"calls": len(latencies), "seconds": time.Since(began).Seconds()}
	slices.Sort(latencies)
	for _, percent := range []int{50, 99} {
		result[fmt.Sprintf("p%d_us", percent)] = float64(latencies[len(latencies)*percent/100]/100) / 10
	}
	fmt.Printf("%s\n", must(json.Marshal(result)))
}

func main() {
	arguments := os.Args[1:]
	switch isPeer := len(arguments) > 0 && (arguments[0] == "queen" || arguments[0] == "nats"); {
	case isPeer && len(arguments) == 3 && (arguments[1] == "serve" || arguments[1] == "serve-uneven"):
		serve(arguments[0], arguments[2], arguments[1] == "serve-uneven")
	case isPeer && len(arguments) == 6 && arguments[1] == "call":
		length := must(time.ParseDuration(arguments[4] + "s"))
		measure(connect(arguments[0], arguments[2]), must(strconv.Atoi(arguments[3])), length, must(strconv.Atoi(arguments[5])))
	default:
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(2)
	}
}
