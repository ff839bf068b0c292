// Drives clients/go for the conformance suite. ../README.md has the protocol.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"queen.invalid/queen"
)

type object = map[string]any

type milliseconds int64

func (ms milliseconds) duration() time.Duration { return time.Duration(ms) * time.Millisecond }

type options struct {
	URLs                     []string
	TimeoutMs                milliseconds
	Spread, StopsAtSignal    bool
	CAFile, Token, TokenFile string
	Headers                  map[string]string
}

type command struct {
	ID, Concurrency, Batch, Limit                                           int
	Op, Queue, Partition, Group, TransactionID, Message, Error, Key, Method string
	Route                                                                   string
	DeadlineMs, LeaseMs, TimeLimitMs, DelayMs, WaitMs, RetryAfterMs         milliseconds
	FailFast                                                                bool
	Payload, Body                                                           json.RawMessage
	Payloads                                                                []any
	Headers                                                                 map[string]string
	Acks, IDs                                                               []string
	Pushes                                                                  []command
	Keys                                                                    []object
	Options                                                                 object
}

func (c *command) pushOptions() *queen.PushOptions {
	return &queen.PushOptions{Partition: c.Partition, Headers: c.Headers, TransactionID: c.TransactionID, Delay: c.DelayMs.duration()}
}

var (
	client   *queen.Client
	messages sync.Map
	output   sync.Mutex
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func emit(line object) {
	text := append(must(json.Marshal(line)), '\n')
	output.Lock()
	defer output.Unlock()
	must(os.Stdout.Write(text))
}

type logEvents struct{}

func (logEvents) Write(text []byte) (int, error) {
	emit(object{"event": "log", "text": string(text)})
	return len(text), nil
}

func orEmpty(headers map[string]string) any {
	if headers == nil {
		return object{}
	}
	return headers
}

// act does what a payload says. The message is nil in a call.
func act(ctx context.Context, payload json.RawMessage, message *queen.Message) (err error) {
	var script struct {
		SleepMs, BlockMs      milliseconds
		Exit                  bool
		Throws, Fails, PassOn string
	}
	_ = json.Unmarshal(payload, &script) // Other payloads ask for nothing.
	why := "done"
	defer func() { emit(object{"event": "ended", "payload": payload, "why": why}) }()
	if script.SleepMs > 0 {
		select {
		case <-time.After(script.SleepMs.duration()):
		case <-ctx.Done():
			if why = "cancelled"; context.Cause(ctx) == queen.ErrLeaseLost {
				why = "leaseLost"
			}
			return ctx.Err()
		}
	}
	time.Sleep(script.BlockMs.duration())
	switch {
	case script.Exit:
		os.Exit(1)
	case script.Throws != "":
		panic(script.Throws)
	case script.Fails != "":
		err = &queen.WorkerError{Code: script.Fails, Message: "as asked"}
	case script.PassOn != "" && message != nil:
		_, err = client.Transaction(ctx, queen.Transaction{Acks: []*queen.Message{message}, Pushes: []queen.Push{{Queue: script.PassOn, Payload: payload}}})
	}
	return err
}

func onCall(ctx context.Context, request *queen.Request) (any, error) {
	emit(object{"event": "started", "payload": request.Payload, "headers": orEmpty(request.Headers)})
	return request.Payload, act(ctx, request.Payload, nil)
}

func onJob(ctx context.Context, message *queen.Message) error {
	emit(object{"event": "started", "payload": message.Payload, "headers": orEmpty(message.Headers), "attempts": message.Attempts})
	return act(ctx, message.Payload, message)
}

func kept(id string) *queen.Message {
	message, _ := messages.Load(id)
	return message.(*queen.Message)
}

func result(ctx context.Context, c *command) (any, error) {
	var raw json.RawMessage
	list := []object{}
	switch c.Op {
	case "call":
		if c.DeadlineMs != 0 {
			limited, cancel := context.WithTimeout(ctx, c.DeadlineMs.duration())
			defer cancel()
			ctx = limited
		}
		return &raw, client.Call(ctx, c.Queue, c.Payload, &raw, &queen.CallOptions{Partition: c.Partition, FailFast: c.FailFast, Headers: c.Headers})
	case "serve":
		return nil, client.Serve(ctx, c.Queue, onCall, &queen.ServeOptions{Partition: c.Partition, Concurrency: c.Concurrency})
	case "echo":
		return nil, client.Serve(ctx, c.Queue, func(_ context.Context, r *queen.Request) (any, error) { return r.Payload, nil }, nil)
	case "work":
		o := &queen.WorkOptions{Group: c.Group, Concurrency: c.Concurrency, Lease: c.LeaseMs.duration(), TimeLimit: c.TimeLimitMs.duration()}
		return nil, client.Work(ctx, c.Queue, onJob, o)
	case "push":
		return client.Push(ctx, c.Queue, c.Payload, c.pushOptions())
	case "pushMany":
		return client.PushMany(ctx, c.Queue, c.Payloads, &queen.PushManyOptions{Partition: c.Partition, Headers: c.Headers, Delay: c.DelayMs.duration()})
	case "pop":
		o := &queen.PopOptions{Group: c.Group, Partition: c.Partition, Batch: c.Batch, Wait: c.WaitMs.duration(), Lease: c.LeaseMs.duration()}
		popped, err := client.Pop(ctx, c.Queue, o)
		for _, it := range popped {
			messages.Store(it.ID, it)
			list = append(list, object{"payload": it.Payload, "headers": orEmpty(it.Headers), "partition": it.Partition, "id": it.ID, "attempts": it.Attempts})
		}
		return list, err
	case "ack":
		return nil, client.Ack(ctx, kept(c.Message))
	case "nack":
		return nil, client.Nack(ctx, kept(c.Message), &queen.NackOptions{Error: c.Error, RetryAfter: c.RetryAfterMs.duration()})
	case "transaction":
		t := queen.Transaction{Keys: c.Keys}
		for _, id := range c.Acks {
			t.Acks = append(t.Acks, kept(id))
		}
		for _, push := range c.Pushes {
			t.Pushes = append(t.Pushes, queen.Push{Queue: push.Queue, Payload: push.Payload, PushOptions: *push.pushOptions()})
		}
		results, err := client.Transaction(ctx, t)
		return append([]json.RawMessage{}, results...), err
	case "configure":
		return client.Configure(ctx, c.Queue, c.Options)
	case "schedule":
		return nil, client.Schedule(ctx, c.Queue, c.Key, c.Payload, c.DelayMs.duration(), &queen.MessageOptions{Partition: c.Partition, Headers: c.Headers})
	case "cancel":
		return client.Cancel(ctx, c.Queue, c.Key)
	case "deadLetters":
		letters, err := client.DeadLetters(ctx, c.Queue, &queen.DeadLettersOptions{Group: c.Group, Limit: c.Limit})
		for _, it := range letters {
			letter := object{"id": it.ID, "payload": it.Payload, "headers": orEmpty(it.Headers), "partition": it.Partition, "group": nil, "error": it.Error}
			if list = append(list, letter); it.Group != "" {
				letter["group"] = it.Group
			}
		}
		return list, err
	case "redrive":
		if c.IDs == nil {
			return client.RedriveAll(ctx, c.Queue, &queen.RedriveOptions{Group: c.Group})
		}
		return client.Redrive(ctx, c.Queue, c.IDs, &queen.RedriveOptions{Group: c.Group})
	case "request":
		var body any
		if c.Body != nil {
			body = c.Body
		}
		return &raw, client.Request(ctx, c.Method, c.Route, body, &raw, nil)
	case "close":
		client.Close()
		return nil, nil
	}
	return nil, &queen.Error{Code: "invalid", Message: "there is no op " + c.Op}
}

func run(ctx context.Context, c *command) {
	value, err := result(ctx, c)
	if err == nil {
		emit(object{"id": c.ID, "ok": value})
		return
	}
	failure, ok := errors.AsType[*queen.Error](err)
	if !ok {
		log.Fatalf("%v is no *queen.Error", err)
	}
	members := object{"code": failure.Code, "message": failure.Message}
	if failure.Reason != "" {
		members["reason"] = failure.Reason
	}
	if own, ok := errors.AsType[*queen.WorkerError](err); ok {
		members["workerCode"] = own.Code
	}
	emit(object{"id": c.ID, "error": members})
}

func connect(given options) *queen.Client {
	o := &queen.Options{Token: given.Token, Timeout: given.TimeoutMs.duration(), Spread: given.Spread, Logger: slog.New(slog.NewTextHandler(logEvents{}, nil))}
	o.OnBrokerChange = func(from, to string) { emit(object{"event": "broker", "from": from, "to": to}) }
	if given.CAFile != "" {
		o.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		o.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(given.CAFile)))
	}
	if given.TokenFile != "" {
		o.TokenFunc = func(context.Context) (string, error) {
			text, err := os.ReadFile(given.TokenFile)
			return string(text), err
		}
	}
	if given.Headers != nil {
		o.Headers = func(context.Context) map[string]string { return given.Headers }
	}
	return must(queen.New(given.URLs, o))
}

func main() {
	var given options
	must(0, json.Unmarshal([]byte(os.Args[1]), &given))
	client = connect(given)
	ctx := context.Background()
	if given.StopsAtSignal {
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGTERM)
	}
	for commands := json.NewDecoder(os.Stdin); commands.More(); {
		c := new(command)
		must(0, commands.Decode(c))
		if given.StopsAtSignal && (c.Op == "serve" || c.Op == "work") {
			run(ctx, c)
			return
		}
		go run(ctx, c)
	}
}
