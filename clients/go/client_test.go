// What only this client has. tests/python/clients/test_go.py runs these with a broker, and the conformance suite has the rest.

package queen

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const long = 20 * time.Second

var background = context.Background()

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(long); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain for %s:\n%s", what, stacks())
		}
	}
}

func stacks() string {
	buffer := make([]byte, 1<<20)
	return string(buffer[:runtime.Stack(buffer, true)])
}

// connect returns a client and a new queue. In the end, it checks that Close leaves no goroutine behind.
func connect(t *testing.T, o Options, urls ...string) (*Client, string) {
	if len(urls) == 0 {
		url := os.Getenv("QUEEN_URL")
		if url == "" {
			t.Skip("QUEEN_URL names no broker")
		}
		// With two, it watches for silence.
		urls = []string{url, url}
	}
	o.Logger, o.OnBrokerChange = slog.New(slog.NewTextHandler(io.Discard, nil)), func(_, _ string) {}
	before := runtime.NumGoroutine()
	client, err := New(urls, &o)
	check(t, err)
	t.Cleanup(func() {
		client.Close()
		eventually(t, "the end of all goroutines", func() bool { return runtime.NumGoroutine() <= before })
	})
	return client, newID()
}

func start(run func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- run() }()
	return done
}

func awaitDepth(t *testing.T, client *Client, queue string, depth int) {
	t.Helper()
	eventually(t, "the queue's depth", func() bool {
		var result struct{ Pending int }
		err := client.Request(background, "GET", "ephemeral/queues/"+queue+"/depth", nil, &result, nil)
		return err == nil && result.Pending == depth
	})
}

func TestACancelledCallLeavesItsQueue(t *testing.T) {
	client, queue := connect(t, Options{Deadline: waitMax})
	ctx, cancel := context.WithCancel(background)
	called := start(func() error { return client.Call(ctx, queue, 1, nil, nil) })
	other := start(func() error { return client.Call(background, queue, 2, nil, nil) })
	awaitDepth(t, client, queue, 2)
	cancel()
	if err := <-called; !errors.Is(err, context.Canceled) || !hasCode(err, "cancelled") {
		t.Fatal(err)
	}
	awaitDepth(t, client, queue, 1)
	client.Close()
	if err := <-other; !hasCode(err, "closed") {
		t.Fatal(err)
	}
}

func TestAWaitingPopEndsWithItsContextOrItsClient(t *testing.T) {
	client, queue := connect(t, Options{})
	pop := func(ctx context.Context) error {
		_, err := client.Pop(ctx, queue, &PopOptions{Wait: long})
		return err
	}
	other := start(func() error { return pop(background) })
	ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
	defer cancel()
	if err := pop(ctx); !errors.Is(err, context.DeadlineExceeded) || client.brokers.current.Load() != client.brokers.addresses[0] {
		t.Fatal(err)
	}
	client.Close()
	if err := <-other; !hasCode(err, "closed") {
		t.Fatal(err)
	}
}

type traceKey struct{}

func TestAHandlersContextHasTheCallsDeadlineAndTheHookGetsTheCallers(t *testing.T) {
	hook := func(ctx context.Context) map[string]string {
		return map[string]string{"trace": ctx.Value(traceKey{}).(string)}
	}
	client, queue := connect(t, Options{Headers: hook})
	seen := make(chan [3]any, 1)
	go client.Serve(context.WithValue(background, traceKey{}, "worker"), queue, func(ctx context.Context, r *Request) (any, error) {
		derived, cancel := context.WithCancel(ctx)
		defer cancel()
		<-derived.Done()
		seen <- [3]any{context.Cause(derived), ctx.Value(traceKey{}), r.Headers["trace"]}
		time.Sleep(300 * time.Millisecond)
		return nil, nil
	}, nil)
	ctx, cancel := context.WithTimeout(context.WithValue(background, traceKey{}, "caller"), time.Second)
	defer cancel()
	if err := client.Call(ctx, queue, 1, nil, nil); !errors.Is(err, context.DeadlineExceeded) || detail(err).Reason != "timeout" {
		t.Fatal(err)
	}
	if got := <-seen; got != [3]any{ErrCallDeadline, "worker", "caller"} {
		t.Fatal(got)
	}
}

func TestAStopEndsOnlyTheHandlersThatOutlastTheTimeout(t *testing.T) {
	client, queue := connect(t, Options{Timeout: 2 * time.Second})
	_, err := client.Push(background, queue, 1, nil)
	check(t, err)
	ctx, stop := context.WithCancel(background)
	defer stop()
	cause := make(chan error, 1)
	err = client.Work(ctx, queue, func(ctx context.Context, _ *Message) error {
		stop()
		<-ctx.Done()
		cause <- context.Cause(ctx)
		return nil
	}, nil)
	if got := <-cause; got != ErrStopTimeout || !errors.Is(err, ErrStopTimeout) {
		t.Fatal(got, err)
	}
}

func TestAHandlerThatExitsOrRepliesWithoutJSONFailsOnlyItsCall(t *testing.T) {
	client, queue := connect(t, Options{})
	go client.Serve(background, queue, func(_ context.Context, r *Request) (any, error) {
		switch string(r.Payload) {
		case `"exit"`:
			runtime.Goexit()
		case `"channel"`:
			return make(chan int), nil
		case `"huge"`:
			return strings.Repeat("x", 80<<20), nil
		}
		return r.Payload, nil
	}, &ServeOptions{Concurrency: 1})
	for payload, reason := range map[string]string{"exit": "handler_failed", "channel": "reply_refused", "huge": "reply_refused"} {
		if err := client.Call(background, queue, payload, nil, nil); detail(err).Reason != reason {
			t.Fatal(payload, err)
		}
		check(t, client.Call(background, queue, 1, nil, nil))
	}
}

func TestCallsThatGiveUpAtAnyMomentLeaveOthersTheirOwnReplies(t *testing.T) {
	client, queue := connect(t, Options{})
	go client.Serve(background, queue, func(_ context.Context, r *Request) (any, error) { return r.Payload, nil }, nil)
	var callers sync.WaitGroup
	for caller := range 16 {
		first := caller * 100
		callers.Go(func() {
			for number := first; number < first+100; number++ {
				ctx, cancel := context.WithCancel(background)
				if number%2 == 0 {
					time.AfterFunc(time.Duration(number%50)*100*time.Microsecond, cancel)
				}
				reply := -1
				if err := client.Call(ctx, queue, number, &reply, nil); reply != number && (number%2 == 1 || !hasCode(err, "cancelled")) {
					t.Errorf("call %d got %d, %v", number, reply, err)
				}
				cancel()
			}
		})
	}
	callers.Wait()
}

func TestAnEphemeralMessageReturnsAfterANack(t *testing.T) {
	client, queue := connect(t, Options{})
	check(t, client.PushEphemeral(background, queue, "", &MessageOptions{Partition: "a b&", Headers: map[string]string{"a": "b"}}))
	for attempts := 1; attempts <= 2; attempts++ {
		messages, err := client.PopEphemeral(background, queue, &PopEphemeralOptions{Partition: "a b&", Wait: long})
		check(t, err)
		if it := messages[0]; string(it.Payload) != `""` || it.Attempts != attempts || it.Headers["a"] != "b" || it.Partition != "a b&" {
			t.Fatalf("%+v", it)
		}
		if attempts == 1 {
			check(t, client.Nack(background, messages[0], nil))
		} else {
			check(t, client.Ack(background, messages[0]))
		}
	}
}

func TestNetHTTPDoesNotRepeatAPopThatAcksItself(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if requests.Add(1) == 2 {
			panic(http.ErrAbortHandler)
		}
	}))
	t.Cleanup(server.Close)
	client, queue := connect(t, Options{}, server.URL)
	for _, code := range []string{"", "connection_lost"} {
		if _, err := client.PopEphemeral(background, queue, &PopEphemeralOptions{AutoAck: true}); detail(err).Code != code {
			t.Fatal(requests.Load(), err)
		}
	}
}

func TestCallsAndWorkersLeaveASilentBroker(t *testing.T) {
	worker, queue := connect(t, Options{})
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}))
	t.Cleanup(silent.Close)
	// Without the ping, an attempt would take a third of this.
	o := Options{Timeout: waitMax, Deadline: long}
	caller, _ := connect(t, o, silent.URL, worker.brokers.addresses[0].url)
	worker, _ = connect(t, o, silent.URL, worker.brokers.addresses[0].url)
	go worker.Serve(background, queue, func(context.Context, *Request) (any, error) { return nil, nil }, nil)
	check(t, caller.Call(background, queue, 1, nil, nil))
	caller.Close()
	worker.Close()
}

func TestWrongArgumentsAreInvalid(t *testing.T) {
	for _, url := range []string{"localhost:6632", "http://ann:secret@localhost", "unix://name", "http://"} {
		if _, err := New([]string{url}, nil); !hasCode(err, "invalid") || strings.Contains(err.Error(), "secret") {
			t.Error(url, err)
		}
	}
	client, queue := connect(t, Options{})
	_, token := New([]string{"http://localhost"}, &Options{Token: "a\r\nb: c"})
	_, delay := client.Push(background, queue, 1, &PushOptions{Delay: -1})
	_, lease := client.Pop(background, queue, &PopOptions{Lease: 30})
	payload := client.Call(background, queue, func() {}, nil, nil)
	for at, err := range []error{token, delay, lease, payload, client.Serve(background, queue, nil, nil), client.Ack(background, nil)} {
		if !hasCode(err, "invalid") {
			t.Error(at, err)
		}
	}
}
