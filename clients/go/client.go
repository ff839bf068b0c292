// Package queen is a client for the Queen message broker: calls, durable queues, timers and workers.
//
// Payloads are anything that encoding/json can encode. Options may be nil, and a zero value means the default.
// An operation that fails returns an [*Error].
package queen

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"time"
)

const (
	// The broker's limits.
	waitMax  = 300 * time.Second
	batchMax = 10_000
	// Requests in flight that have a connection each. Pops do not count, because they may wait for these, and neither do renewals.
	postsMax = 64
)

// Options are the settings of a [Client].
type Options struct {
	// Token is a JWT or an API key.
	Token string
	// TokenFunc returns one instead. It is asked before the first request and after a 401, never twice at once.
	TokenFunc func(context.Context) (string, error)
	// TLS is for a private CA or a client certificate.
	TLS *tls.Config
	// Timeout is how long operations are retried, 30 s by default. Each attempt may take a third.
	Timeout time.Duration
	// Deadline is that of a call whose context has none. By default, it is Timeout.
	Deadline time.Duration
	// Spread shuffles the URLs, so that many clients use all brokers.
	Spread bool
	// Headers returns headers for each call and each pushed message, such as those of a trace. It gets the operation's context.
	Headers func(context.Context) map[string]string
	// OnBrokerChange gets the URLs whenever the client moves to another broker. It runs in a goroutine of its own.
	OnBrokerChange func(from, to string)
	// Logger gets the failures of workers and the broker's warnings. By default, it is [slog.Default].
	Logger *slog.Logger
}

// Client is a client for one broker or cluster. It is safe for concurrent use.
type Client struct {
	brokers     *brokers
	deadline    time.Duration
	headersHook func(context.Context) map[string]string
	// Large calls have a pool of their own, so they hold up no small one.
	small, large *pool
	pusher       *pusher
	posts        chan struct{}

	// Held to start a worker, or to stop them all.
	mu          sync.Mutex
	workers     sync.WaitGroup
	working     context.Context
	stopWorkers context.CancelFunc
}

// New makes a client, which connects when it is first used. The URLs are http://HOST:PORT, https://HOST:PORT or unix:///PATH.
// The first is used until it fails, then the next.
func New(urls []string, options *Options) (*Client, error) {
	o := orZero(options)
	if len(urls) == 0 {
		return nil, invalid("there is no URL")
	}
	if err := cmp.Or(checkDuration("Timeout", o.Timeout, waitMax), checkDuration("Deadline", o.Deadline, waitMax)); err != nil {
		return nil, err
	}
	b := &brokers{timeout: cmp.Or(o.Timeout, 30*time.Second), log: cmp.Or(o.Logger, slog.Default()), jitter: 0.5 + rand.Float64()/2, waits: map[*wait]struct{}{}}
	for _, url := range urls {
		a, err := newAddress(url, o.TLS, min(connectMax, b.timeout/attemptsPerTimeout))
		if err != nil {
			return nil, err
		}
		b.addresses = append(b.addresses, a)
	}
	if o.Spread {
		rand.Shuffle(len(urls), func(i, j int) { b.addresses[i], b.addresses[j] = b.addresses[j], b.addresses[i] })
	}
	b.current.Store(b.addresses[0])
	switch {
	case o.Token != "" && o.TokenFunc != nil:
		return nil, invalid("both Token and TokenFunc are given")
	case o.Token != "":
		if err := b.token.set(o.Token); err != nil {
			return nil, err
		}
	case o.TokenFunc != nil:
		b.token.ask = func() (string, error) {
			ctx, cancel := context.WithTimeout(b.life, b.timeout)
			defer cancel()
			return o.TokenFunc(ctx)
		}
	}
	b.life, b.endLife = context.WithCancelCause(context.Background())
	if o.OnBrokerChange != nil {
		b.changes = make(chan [2]string, changesMax)
		go b.reportChanges(o.OnBrokerChange)
	}
	c := &Client{brokers: b, deadline: cmp.Or(o.Deadline, b.timeout), headersHook: o.Headers, pusher: newPusher(b), posts: make(chan struct{}, postsMax)}
	c.small, c.large = newPool(b, false), newPool(b, true)
	c.working, c.stopWorkers = context.WithCancel(context.Background())
	return c, nil
}

// Close lets [Client.Serve] and [Client.Work] finish their messages and return. Other operations then fail with the code closed.
// It waits for the handlers, so one of them has to write `go client.Close()`.
func (c *Client) Close() {
	c.mu.Lock()
	c.stopWorkers()
	c.mu.Unlock()
	c.workers.Wait()
	c.brokers.close()
	c.small.close()
	c.large.close()
}

// RequestOptions are those of [Client.Request].
type RequestOptions struct {
	// Wait is how long the broker may hold the request.
	Wait time.Duration
}

// Request calls any route, which lies below /api/v1 unless it begins with a slash. Names in it must be percent-encoded.
// It sends `body` unless that is nil, and decodes the response, unless that is empty, into `result`. A *[]byte takes it as it is.
// It is repeated only if it has certainly had no effect.
func (c *Client) Request(ctx context.Context, method, route string, body, result any, options *RequestOptions) error {
	r := request{method: strings.ToUpper(method), target: route, wait: orZero(options).Wait}
	if method == "" || strings.ContainsFunc(r.method, func(c rune) bool { return c < 'A' || c > 'Z' }) {
		return invalid("%q is no HTTP method", method)
	}
	if strings.HasPrefix(route, "//") || strings.ContainsFunc(route, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return invalid("the route %q begins with two slashes, or has a character that has to be percent-encoded", route)
	}
	err := checkDuration("Wait", r.wait, waitMax)
	if err == nil && body != nil {
		r.body, err = appendJSON(nil, body)
	}
	if err != nil {
		return err
	}
	return c.fetch(ctx, r, result)
}

func (c *Client) fetch(ctx context.Context, r request, result any) error {
	body, err := c.brokers.do(ctx, r)
	if err != nil || len(body) == 0 {
		return err
	}
	if raw, ok := result.(*[]byte); ok && raw != nil {
		*raw = body
		return nil
	}
	return decode(body, result)
}

func (c *Client) post(ctx context.Context, route string, body, result any, isRepeatable bool) error {
	encoded, err := appendJSON(nil, body)
	if err != nil {
		return err
	}
	deadline, timer := time.Now().Add(c.brokers.timeout), time.NewTimer(c.brokers.timeout)
	defer timer.Stop()
	select {
	case c.posts <- struct{}{}:
		defer func() { <-c.posts }()
	case <-timer.C:
		return fail("unreachable", "all %d connections stayed busy until the timeout", postsMax)
	case <-ctx.Done():
		return cancelled(ctx, nil)
	}
	return c.fetch(ctx, request{method: http.MethodPost, target: route, body: encoded, isRepeatable: isRepeatable, deadline: deadline}, result)
}

// headers adds those of the hook.
func (c *Client) headers(ctx context.Context, own map[string]string) map[string]string {
	if c.headersHook == nil {
		return own
	}
	all := map[string]string{}
	maps.Copy(all, c.headersHook(ctx))
	maps.Copy(all, own)
	return all
}
