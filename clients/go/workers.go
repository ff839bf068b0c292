// What Serve and Work share: how they stop, which errors they outlive, and how they run a handler.

package queen

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

const (
	// A stop waits for the pop, because closing its connection could lose the messages that are on their way.
	popWait  = time.Second
	popPause = 200 * time.Millisecond
)

// runWorker gives a worker two contexts with the values of `ctx`. At the end of `stop`, it finishes what it has.
// `run` ends if that takes too long.
func (c *Client) runWorker(ctx context.Context, worker func(run, stop context.Context) error) error {
	c.mu.Lock()
	if c.working.Err() != nil {
		c.mu.Unlock()
		return nil
	}
	c.workers.Add(1)
	c.mu.Unlock()
	defer c.workers.Done()

	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.working, cancel)()
	run, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(ErrStopTimeout)
	done := make(chan error, 1)
	go func() { done <- worker(run, stop) }()
	select {
	case err := <-done:
		return err
	case <-stop.Done():
	}
	timer := time.NewTimer(popWait + c.brokers.timeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return fail("timeout", "%w", ErrStopTimeout)
	}
}

// outlive pauses after a pop that may succeed later, and returns any other error. The first in a row may be its broker's end.
func (b *brokers) outlive(stop context.Context, err error, queue string, isFirst bool) error {
	if !isOutage(err) && !hasStatus(err, 408, 429) {
		return err
	}
	b.log.Warn("cannot pop, and keeps trying", "queue", queue, "error", err)
	if !hasCode(err, "timeout") && !(isFirst && hasCode(err, "connection_lost")) {
		b.sleep(stop, cmp.Or(detail(err).RetryAfter, popPause), nil)
	}
	return nil
}

var errExited = errors.New("the handler has ended its goroutine")

// guard runs a handler, and gives `done` its error, also after a panic or runtime.Goexit.
func guard(handler func() error, done func(error)) {
	err := errExited
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
		}
		done(err)
	}()
	err = handler()
}
