// What a handler of Serve gets: the request, and a context that ends at its deadline.

package queen

import (
	"context"
	"encoding/json"
	"strconv"
	"sync"
	"time"
)

// Request is a call as its worker sees it. Its deadline is that of the handler's context.
type Request struct {
	Payload json.RawMessage
	Headers map[string]string

	// As JSON. It is nil if nobody waits for a reply.
	inbox []byte
	ctx   lazyContext
}

// Decode decodes the payload, as [json.Unmarshal] does.
func (r *Request) Decode(target any) error { return unmarshal(r.Payload, target) }

func parseRequest(text []byte, arrived time.Time) (r *Request, isValid bool) {
	r = new(Request)
	isValid = split(text, func(name, value []byte) {
		switch string(name) {
		case `"payload"`:
			r.Payload = value
		case `"replyTo"`:
			if value[0] == '"' {
				r.inbox = value
			}
		case `"deadlineMs"`:
			if leftMs, err := strconv.Atoi(string(value)); err == nil {
				r.ctx.deadline = arrived.Add(time.Duration(leftMs) * time.Millisecond)
			}
		case `"headers"`:
			_ = json.Unmarshal(value, &r.Headers) // The broker only takes strings.
		}
	})
	return r, isValid
}

// lazyContext sets up its timer only when it is used. That would cost a quick handler more than the rest of its call.
type lazyContext struct {
	parent context.Context
	// Zero if there is none.
	deadline time.Time

	mu       sync.Mutex
	inner    context.Context
	cancel   context.CancelFunc
	hasEnded bool
}

func (c *lazyContext) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }
func (c *lazyContext) Done() <-chan struct{}       { return c.get().Done() }
func (c *lazyContext) Err() error                  { return c.get().Err() }
func (c *lazyContext) Value(key any) any           { return c.get().Value(key) }

func (c *lazyContext) get() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inner == nil {
		if c.deadline.IsZero() {
			c.inner, c.cancel = context.WithCancel(c.parent)
		} else {
			c.inner, c.cancel = context.WithDeadlineCause(c.parent, c.deadline, ErrCallDeadline)
		}
		if c.hasEnded {
			c.cancel()
		}
	}
	return c.inner
}

func (c *lazyContext) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasEnded = true; c.cancel != nil {
		c.cancel()
	}
}
