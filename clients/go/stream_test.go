// A worker's stream: how many connections and requests it takes, and what it does when the broker refuses or stops.

package queen

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// listen runs a function for each connection, and returns the URL.
func listen(t *testing.T, serve func(net.Conn)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func(conn net.Conn) {
				defer conn.Close()
				serve(conn)
			}(conn)
		}
	}()
	return "http://" + listener.Addr().String()
}

// eachRequest ends with the input, or when the function returns false.
func eachRequest(input io.Reader, on func(path string, body []byte) bool) {
	reader := bufio.NewReader(input)
	for request, err := http.ReadRequest(reader); err == nil; request, err = http.ReadRequest(reader) {
		if body, _ := io.ReadAll(request.Body); !on(request.URL.Path, body) {
			return
		}
	}
}

func TestUnevenHandlersTakeOneConnectionAndAboutOneRequestForEachCall(t *testing.T) {
	const callers, calls = 16, 1600
	caller, queue := connect(t, Options{})
	var connections, requests, withoutReplies atomic.Int32
	worker, _ := connect(t, Options{}, listen(t, func(conn net.Conn) {
		connections.Add(1)
		broker, err := caller.brokers.addresses[0].dial(background)
		if err != nil {
			return
		}
		defer broker.Close()
		go io.Copy(conn, broker)
		eachRequest(io.TeeReader(conn, broker), func(_ string, body []byte) bool {
			if requests.Add(1); !bytes.Contains(body, []byte(messagesMember)) {
				withoutReplies.Add(1)
			}
			return true
		})
	}))
	go worker.Serve(background, queue, func(_ context.Context, r *Request) (any, error) {
		var number int
		err := r.Decode(&number)
		time.Sleep(time.Duration(number*7919%5000) * time.Microsecond)
		return number, err
	}, nil)
	var all sync.WaitGroup
	for number := range callers {
		all.Go(func() {
			for reply := 0; number < calls; number += callers {
				if err := caller.Call(background, queue, number, &reply, nil); err != nil || reply != number {
					t.Errorf("call %d got %d, %v", number, reply, err)
				}
			}
		})
	}
	all.Wait()
	caller.Close()
	t.Logf("%d calls: %d connections, %d requests, %d without replies", calls, connections.Load(), requests.Load(), withoutReplies.Load())
	if connections.Load() != 1 || requests.Load() > calls+calls/20 || withoutReplies.Load() > calls/20 {
		t.Fail()
	}
}

func TestAReplyThatAStreamHasNotServedGoesAgainByExchange(t *testing.T) {
	response := func(status int, body string) string {
		return fmt.Sprintf("HTTP/1.1 %d x\r\ncontent-length: %d\r\n\r\n%s", status, len(body), body)
	}
	const delivery = `{"messages":[{"payload":7,"replyTo":"inbox"}]}` + "\n"
	chunk := func(line string) string { return fmt.Sprintf("%x\r\n%s\r\n", len(line), line) }
	for name, end := range map[string]string{
		"refused": chunk("{\"open\":0}\n") + chunk("") + response(429, ""),
		"stopped": chunk("{\"stopping\":true}\n") + chunk(""),
	} {
		t.Run(name, func(t *testing.T) {
			var again atomic.Int32
			worker, queue := connect(t, Options{}, listen(t, func(conn net.Conn) {
				script := []string{response(200, "{\"open\":0}\n"), response(200, ""), "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n" + chunk(delivery), end}
				eachRequest(conn, func(path string, body []byte) bool {
					if strings.HasSuffix(path, exchangeRoute) {
						again.Add(int32(bytes.Count(body, []byte(`"inbox"`))))
						time.Sleep(10 * time.Millisecond)
						script = []string{response(200, "{}"), ""}
					}
					io.WriteString(conn, script[0])
					script = script[1:]
					return len(script) > 0
				})
			}))
			go worker.Serve(background, queue, func(context.Context, *Request) (any, error) { return 1, nil }, &ServeOptions{Concurrency: 1})
			eventually(t, "the reply", func() bool { return again.Load() > 0 })
		})
	}
}
