// A client's brokers: which one is in use, and requests with retries.

package queen

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	connectMax = 3 * time.Second
	// A silent broker takes a third of an operation's time, which leaves the rest for the others.
	attemptsPerTimeout       = 3
	backoffFirst, backoffMax = 50 * time.Millisecond, time.Second
	// The pause after an error that time will not help.
	never = 1000 * time.Hour
	// If OnBrokerChange is this far behind, it misses changes.
	changesMax = 1024
)

type brokers struct {
	addresses []*address
	current   atomic.Pointer[address]
	token     token
	timeout   time.Duration
	log       *slog.Logger
	// One for the client, so that calls which have failed together share their next attempt.
	jitter float64
	// It ends when the client is closed.
	life    context.Context
	endLife context.CancelCauseFunc
	changes chan [2]string
	ignored atomic.Value

	mu         sync.Mutex
	waits      map[*wait]struct{}
	isWatching bool
}

type request struct {
	method, target string
	body           []byte
	// Whether it may be sent again after an attempt with an unknown outcome.
	isRepeatable bool
	// Whether it ends when its broker is found silent.
	isMovable bool
	// Whether `wait` goes into its query.
	isPop bool
	// Whether it has only one attempt.
	isSingle bool
	// How long the broker may hold it.
	wait time.Duration
	// When its retries end, not counting `wait`. By default, that is after the client's timeout.
	deadline time.Time
	// Once this is closed, it does not pause for a retry.
	stop <-chan struct{}
	// The error of an attempt that the caller has made.
	earlier error
	// Nil for net/http.
	held *heldLink
}

// do sends a request, retries it as far as that is safe, and returns the body of a 2xx response.
func (b *brokers) do(ctx context.Context, r request) ([]byte, error) {
	now := time.Now()
	waitEnd, deadline := now.Add(r.wait), cmp.Or(r.deadline, now.Add(b.timeout)).Add(r.wait)
	// After an attempt with an unknown outcome, the error must not say that nothing was sent.
	var doubt error
	last, failures, hasRenewed := r.earlier, 0, false
	if last != nil && isOutage(last) && !isUnserved(last) {
		doubt = last
	}
	for ; ctx.Err() == nil; now = time.Now() {
		if !now.Before(deadline) {
			return nil, cmp.Or(doubt, last, fail("unreachable", "no connection took the request before its timeout"))
		}
		if r.isPop {
			// The attempts of a pop share one wait.
			r.wait = max(0, waitEnd.Sub(now))
		}
		a := b.current.Load()
		body, token, err := b.attempt(ctx, a, &r, r.wait+min(b.timeout/attemptsPerTimeout, deadline.Sub(now)))
		if err == nil {
			return body, nil
		}
		if hasStatus(err, 401) {
			err, hasRenewed = b.renewToken(ctx, deadline, token, err, !hasRenewed), true
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		if last = err; !isUnserved(err) {
			if !isOutage(err) {
				return nil, err
			}
			doubt = err
		}
		b.blame(a, err)
		failures++
		pause := b.backoff(failures, err)
		if time.Until(deadline) <= pause || r.isSingle || (doubt != nil && !r.isRepeatable) || !b.sleep(ctx, pause, r.stop) {
			return nil, cmp.Or(doubt, err)
		}
	}
	return nil, cancelled(ctx, cmp.Or(doubt, last))
}

// scope is what ends an attempt early: its time limit, a silent broker, or the end of the client.
type scope struct {
	wait
	ctx   context.Context
	timer *time.Timer
}

func newScope(ctx context.Context, a *address, isMovable bool) *scope {
	s := &scope{address: a, isMovable: isMovable}
	if isMovable {
		s.silenceMax = popsSilence
	}
	s.ctx, s.abort = context.WithCancelCause(ctx)
	return s
}

func (s *scope) expire() { s.abort(errSilent(s.address)) }

func (s *scope) startTimer(limit time.Duration) {
	if s.timer == nil {
		s.timer = time.AfterFunc(limit, s.expire)
	} else {
		s.timer.Reset(limit)
	}
}

func (s *scope) stopTimer() {
	// If it is firing just now, that must not hit the next attempt.
	if !s.timer.Stop() {
		s.expire()
	}
}

// attempt also returns the token that it has sent.
func (b *brokers) attempt(ctx context.Context, a *address, r *request, limit time.Duration) (body []byte, token string, err error) {
	var s *scope
	if r.held != nil {
		s = r.held.scopeFor(ctx, a, r)
	} else {
		s = newScope(ctx, a, r.isMovable)
		defer s.abort(nil)
	}
	if ctx = s.ctx; !b.addWait(&s.wait) {
		return nil, "", errClosed()
	}
	defer b.removeWait(&s.wait)
	s.startTimer(limit)
	defer s.stopTimer()
	if err = b.token.replace(ctx, ""); err != nil {
		return nil, "", err
	}
	var response *http.Response
	if token = b.token.get(); r.held != nil {
		response, body, err = r.held.roundTrip(r, token)
	} else if r.isPop && r.wait > 0 {
		response, body, err = a.roundTrip(ctx, r, fmt.Sprintf("%s&wait=true&timeout=%d", r.target, milliseconds(r.wait)), token)
	} else {
		response, body, err = a.roundTrip(ctx, r, r.target, token)
	}
	if err == nil {
		err = b.heard(a, response, body)
	}
	return body, token, err
}

// heard takes note of a response, and returns its error.
func (b *brokers) heard(a *address, response *http.Response, body []byte) error {
	a.reads.Add(1)
	if names := response.Header["X-Queen-Ignored"]; len(names) > 0 && b.ignored.Swap(names[0]) != names[0] {
		b.log.Warn("the broker has ignored a part of a request", "broker", a.url, "ignored", names[0])
	}
	if response.StatusCode >= 300 {
		return refusal(response, body)
	}
	b.token.hasWorked.Store(true)
	return nil
}

func (b *brokers) renewToken(ctx context.Context, deadline time.Time, refused string, refusal error, isFirst bool) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return b.token.renew(ctx, refused, refusal, isFirst)
}

// blame leaves a broker after an error, unless that is about another.
func (b *brokers) blame(a *address, err error) {
	if !isAboutOwner(err) {
		b.failOver(a)
	}
}

func (b *brokers) failOver(failed *address) {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := b.addresses[(slices.Index(b.addresses, failed)+1)%len(b.addresses)]
	if next != failed && b.life.Err() == nil && b.current.CompareAndSwap(failed, next) {
		select {
		case b.changes <- [2]string{failed.url, next.url}:
		default:
		}
	}
}

func (b *brokers) reportChanges(report func(from, to string)) {
	for {
		select {
		case change := <-b.changes:
			report(change[0], change[1])
		case <-b.life.Done():
			return
		}
	}
}

// backoff is the pause before the next attempt. There is none until each broker has had its turn.
func (b *brokers) backoff(failures int, err error) time.Duration {
	if failures%len(b.addresses) != 0 {
		return 0
	}
	if !isOutage(err) {
		return never
	}
	rounds := time.Duration(failures / len(b.addresses))
	return cmp.Or(detail(err).RetryAfter, time.Duration(float64(min(backoffMax, backoffFirst*rounds*rounds))*b.jitter))
}

// sleep ends early with the context or the client. It returns false if `stop` has ended it.
func (b *brokers) sleep(ctx context.Context, pause time.Duration, stop <-chan struct{}) bool {
	if pause <= 0 {
		return true
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-stop:
		return false
	case <-timer.C:
	case <-ctx.Done():
	case <-b.life.Done():
	}
	return true
}

func (b *brokers) close() {
	b.endLife(errClosed())
	b.mu.Lock()
	defer b.mu.Unlock()
	for w := range b.waits {
		if w.abort != nil {
			w.abort(errClosed())
		}
	}
	for _, a := range b.addresses {
		a.transport.CloseIdleConnections()
	}
}

func errSilent(a *address) error { return fail("timeout", "%s did not respond in time", a.url) }
