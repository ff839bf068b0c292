// A worker on a durable queue. It pops single messages, because an ack may complete earlier ones of its partition.

package queen

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"
)

const (
	renewalsPerLease = 3
	// A goroutine cannot be killed. Once this many handlers have ignored their time limit, each further one lowers the concurrency.
	overdueHandlersMax = 1000
)

// WorkHandler handles a durable message. Nil completes it, and an error or a panic fails it. An [*Error] with RetryAfter delays
// the next attempt. The context ends with the cause [ErrLeaseLost] or [ErrTimeLimit].
type WorkHandler func(ctx context.Context, message *Message) error

// WorkOptions are those of [Client.Work].
type WorkOptions struct {
	Group string
	// Concurrency is the most handlers that run at once, 1 by default.
	Concurrency int
	// Lease is how long a message stays with a worker that has died, 30 s by default.
	Lease time.Duration
	// TimeLimit ends a handler's context and fails its message, without waiting for the handler. By default there is none.
	TimeLimit time.Duration
}

// Work runs the handler for each message of a durable queue, and renews its lease meanwhile. Messages of one partition are
// handled one at a time, unless the queue has leases per message. It outlives outages and stops as [Client.Serve] does.
func (c *Client) Work(ctx context.Context, queue string, handler WorkHandler, options *WorkOptions) error {
	o := orZero(options)
	if handler == nil || o.TimeLimit < 0 {
		return invalid("the handler is nil, or TimeLimit is negative")
	}
	if err := cmp.Or(checkQueue(queue), checkCount("Concurrency", o.Concurrency, batchMax), checkLease(o.Lease)); err != nil {
		return err
	}
	o.Concurrency, o.Lease = cmp.Or(o.Concurrency, 1), cmp.Or(o.Lease, 30*time.Second)
	w := &consumer{client: c, WorkOptions: o, queue: queue, handler: handler, slots: make(chan struct{}, o.Concurrency+overdueHandlersMax)}
	return c.runWorker(ctx, func(run, stop context.Context) (err error) {
		stop, cancel := context.WithCancel(stop)
		defer cancel()
		done := make(chan error)
		for loop := 0; loop < o.Concurrency; loop++ {
			go func() { done <- w.popUntil(run, stop) }()
		}
		for loop := 0; loop < o.Concurrency; loop++ {
			err = cmp.Or(err, <-done)
			cancel()
		}
		return err
	})
}

type consumer struct {
	WorkOptions
	client  *Client
	queue   string
	handler WorkHandler
	// One is held from a pop until its handler has returned.
	slots chan struct{}
}

func (w *consumer) popUntil(run, stop context.Context) error {
	for stop.Err() == nil {
		select {
		case w.slots <- struct{}{}:
		case <-stop.Done():
			return nil
		}
		messages, err := w.client.pop(run, w.queue, PopOptions{Group: w.Group, Wait: popWait, Lease: w.Lease}, stop.Done())
		if len(messages) > 0 {
			w.handle(run, messages[0])
			continue
		}
		if <-w.slots; err != nil {
			if err = w.client.brokers.outlive(stop, err, w.queue, false); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *consumer) handle(run context.Context, message *Message) {
	log := w.client.brokers.log
	renewing, stopRenewing := context.WithCancel(run)
	defer stopRenewing()
	ctx, end := context.WithCancelCause(run)
	go func() {
		// After the handler's end, the ack reports the loss.
		if w.renewUntilLost(renewing, message) && ctx.Err() == nil {
			log.Warn("the lease on a message is lost, and its handler still runs", "queue", w.queue, "id", message.ID)
			end(ErrLeaseLost)
		}
	}()
	failure := w.outcome(ctx, message)
	end(nil)
	// The handler may have stopped for that reason, so its message has neither succeeded nor failed.
	if context.Cause(ctx) == ErrLeaseLost {
		return
	}
	if failure != nil {
		log.Error("a handler has failed", "queue", w.queue, "id", message.ID, "error", failure)
	}
	var err error
	switch {
	case message.lease.isSettled.Load():
	case failure == nil:
		err = w.client.Ack(run, message)
	default:
		err = w.client.Nack(run, message, &NackOptions{Error: fmt.Sprint(failure), RetryAfter: max(0, detail(failure).RetryAfter)})
	}
	if err != nil {
		log.Warn("an ack has failed", "queue", w.queue, "id", message.ID, "error", err)
	}
}

func (w *consumer) outcome(ctx context.Context, message *Message) error {
	var overdue <-chan struct{}
	if w.TimeLimit > 0 {
		// The limit also holds after the lease is lost.
		limit, cancel := context.WithTimeout(context.Background(), w.TimeLimit)
		defer cancel()
		deadline, _ := limit.Deadline()
		ctx, cancel = context.WithDeadlineCause(ctx, deadline, ErrTimeLimit)
		defer cancel()
		overdue = limit.Done()
	}
	done := make(chan error, 1)
	go guard(func() error { return w.handler(ctx, message) }, func(err error) {
		<-w.slots
		done <- err
	})
	select {
	case err := <-done:
		if context.Cause(ctx) != ErrTimeLimit {
			return err
		}
	case <-overdue:
		<-ctx.Done()
	}
	return fmt.Errorf("%w of %v", ErrTimeLimit, w.TimeLimit)
}

// renewUntilLost returns false once the lease is no longer needed.
func (w *consumer) renewUntilLost(ctx context.Context, message *Message) bool {
	b, lease := w.client.brokers, message.lease
	r := request{method: http.MethodPost, target: "lease/" + escape(lease.id) + "/extend", isRepeatable: true}
	r.body = fmt.Appendf(nil, `{"seconds":%d}`, seconds(w.Lease))
	for ends := time.Now().Add(w.Lease); time.Now().Before(ends); {
		if b.sleep(ctx, w.Lease/renewalsPerLease, nil); lease.isSettled.Load() {
			return false
		}
		sent := time.Now()
		r.deadline = sent.Add(max(ends.Sub(sent), time.Second))
		var result struct{ Success bool }
		switch err := w.client.fetch(ctx, r, &result); {
		case ctx.Err() != nil:
			return false
		case err != nil:
			b.log.Warn("a renewal has failed", "queue", w.queue, "error", err)
		case result.Success:
			ends = sent.Add(w.Lease)
		// The handler's own ack may have ended the lease, and its response may still be on the way.
		case lease.acksInFlight.Load() == 0:
			return !lease.isSettled.Load()
		}
	}
	return !lease.isSettled.Load()
}
