// The caller's side of request and reply: one call and its retries. A call is queued in a pool until a channel takes it, and is
// open there until its line arrives.

package queen

import (
	"context"
	"errors"
	"sync"
	"time"
)

// CallOptions are those of [Client.Call].
type CallOptions struct {
	Partition string
	// FailFast fails the call at once if its queue has no worker.
	FailFast bool
	Headers  map[string]string
}

// pendingCall belongs to its pool from `start` until `done` has its outcome, and for good once it is abandoned.
type pendingCall struct {
	queue        string
	hasPartition bool
	// Its members without the id and the deadline, and in the end its reply.
	text     []byte
	deadline time.Time
	done     chan error
	// Halved whenever its batch is refused, until the call that is to blame is alone.
	batchMax int
	// Where it is open, and under which id.
	channel     *channel
	id          uint64
	isAbandoned bool
}

var spareCalls = sync.Pool{New: func() any { return &pendingCall{done: make(chan error, 1)} }}

// Call sends a request to an ephemeral queue, and decodes the reply into `reply` unless that is nil.
//
// Its deadline is the context's, or else the client's default, and at most 300 s away. At the deadline or a cancellation, the
// request leaves its queue. Without a reply, the error has the code no_reply and a Reason. A worker's own error is a [*WorkerError].
func (c *Client) Call(ctx context.Context, queue string, payload, reply any, options *CallOptions) error {
	o, call := orZero(options), spareCalls.Get().(*pendingCall)
	o.Headers = c.headers(ctx, o.Headers)
	if err := call.encode(queue, payload, &o); err != nil {
		return err
	}
	call.deadline = time.Now().Add(c.deadline)
	if deadline, ok := ctx.Deadline(); ok {
		call.deadline = time.Now().Add(min(time.Until(deadline), waitMax))
	}
	if err := c.complete(ctx, call); err != nil {
		return err
	}
	err := decode(call.text, reply)
	*call = pendingCall{text: reuse(call.text), done: call.done}
	spareCalls.Put(call)
	return err
}

func (call *pendingCall) encode(queue string, payload any, o *CallOptions) (err error) {
	text := appendString(append(call.text, `"queue":`...), queue)
	if o.Partition != "" {
		text = appendString(append(text, `,"partition":`...), o.Partition)
	}
	if o.FailFast {
		text = append(text, `,"failFast":true`...)
	}
	if len(o.Headers) > 0 {
		text, _ = appendJSON(append(text, `,"headers":`...), o.Headers) // Strings can always be encoded.
	}
	call.queue, call.hasPartition = queue, o.Partition != ""
	call.text, err = appendJSON(append(text, `,"payload":`...), payload)
	return err
}

// complete repeats a call for as long as it has certainly not run.
func (c *Client) complete(ctx context.Context, call *pendingCall) (err error) {
	b, p := c.brokers, c.small
	if len(call.text) > callsBytesMax {
		p = c.large
	}
	for failures, hasRenewed := 0, false; ctx.Err() == nil; {
		token := b.token.get()
		p.start(call)
		if ended := ctx.Done(); ended == nil {
			err = <-call.done
		} else {
			select {
			case err = <-call.done:
			case <-ended:
				return giveUp(ctx, p, call, err)
			}
		}
		if err != nil && hasStatus(err, 401) && detail(err).isResponse {
			// If `token` is empty, the first one was fetched after this attempt began. It is not known to be refused.
			if err, hasRenewed = b.renewToken(ctx, call.deadline, token, err, !hasRenewed), token != ""; err == nil {
				continue
			}
		}
		if err == nil || !isUnserved(err) {
			return err
		}
		failures++
		pause := b.backoff(failures, err)
		if time.Until(call.deadline) <= pause {
			return err
		}
		b.sleep(ctx, pause, nil)
	}
	return cancelled(ctx, err)
}

// giveUp ends a call with its context. At a deadline, the error is the one that would have come a moment later.
func giveUp(ctx context.Context, p *pool, call *pendingCall, last error) error {
	isLate := errors.Is(ctx.Err(), context.DeadlineExceeded)
	wasOpen, hasEnded := p.abandon(call, !isLate)
	switch {
	case hasEnded:
		return <-call.done
	case !isLate:
		return cancelled(ctx, last)
	case wasOpen:
		late := outcome{Status: 504, Code: "no_reply", Reason: "timeout", Error: "no reply arrived in time"}
		if call.hasPartition {
			late.Error += "; the call names a partition, and in a cluster its worker has to name that too"
		}
		return late.asError()
	}
	return errNotTaken()
}

func errNotTaken() error {
	return fail("unreachable", "no connection took the call: %w", context.DeadlineExceeded)
}
