// The channels of calls, and the calls that wait for one. One channel carries all calls if pipelining reaches the broker.
// Behind an HTTP proxy, each open batch needs a channel of its own.

package queen

import (
	"bytes"
	"context"
	"encoding/json"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	callsRoute   = "ephemeral/requests"
	emptyBatch   = `{"requests":[],"pipelined":true}`
	openCallsMax = 10_000
	channelsMax  = 256
	// Beyond that, only calls to queues with few open batches get a channel. So a service that is down does not stop calls to others.
	spareChannelsMax, batchesOfQueueMax = 768, 8
	// A larger call has a channel to itself, because the broker closes the connection of a body above its limit.
	callsBytesMax = 60_000
	// The most that the id and the deadline add to a call.
	callOverheadBytes = 64
	// A lone call of this size fits into any socket's buffer, so its own goroutine can write it.
	inlineBytesMax = 4 << 10
	sweepPeriod    = 100 * time.Millisecond
	probeAgain     = time.Minute
)

type pool struct {
	brokers    *brokers
	isForLarge bool

	// It also guards the channels and their calls.
	mu           sync.Mutex
	queued       []*pendingCall
	channels     []*channel
	proxiedUntil map[*address]time.Time
	body         []byte
	// Whether no other call is likely to follow the next one at once.
	isAlone                              bool
	isConnecting, isFlushDue, isSweeping bool
}

func newPool(b *brokers, isForLarge bool) *pool {
	return &pool{brokers: b, isForLarge: isForLarge, proxiedUntil: map[*address]time.Time{}}
}

func (p *pool) start(call *pendingCall) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queued = append(p.queued, call)
	if !p.isSweeping {
		p.isSweeping = true
		go p.sweepWhileInUse()
	}
	if p.isAlone && len(p.queued) == 1 && len(call.text) <= inlineBytesMax {
		p.isAlone = false
		if ch := p.freeChannel(); ch != nil && len(ch.open) == 0 && !ch.isWriting {
			p.sendBatch(ch, 1)
			ch.write()
			return
		}
	}
	p.flushSoon()
}

// abandon takes a call whose caller no longer waits. The broker need not be told if its deadline has passed.
func (p *pool) abandon(call *pendingCall, mustTell bool) (wasOpen, hasEnded bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(call.done) > 0 {
		return false, true
	}
	call.isAbandoned, call.text = true, nil
	ch := call.channel
	if ch != nil && mustTell {
		ch.cancel(call.id)
	}
	return ch != nil, false
}

func (p *pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.channels) > 0 {
		p.channels[0].close(errClosed(), nil)
	}
	p.failQueued(errClosed())
}

func (p *pool) flushSoon() {
	if len(p.queued) == 0 || p.isFlushDue {
		return
	}
	p.isFlushDue = true
	go func() {
		// Callers that have just got their replies run first, and join the batch.
		runtime.Gosched()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.isFlushDue = false
		p.flush()
	}()
}

// flush sends one batch, and leaves the next to another goroutine.
func (p *pool) flush() {
	room := openCallsMax
	for _, ch := range p.channels {
		room -= len(ch.open)
	}
	p.queued = slices.DeleteFunc(p.queued, func(call *pendingCall) bool { return call.isAbandoned })
	if len(p.channels) >= channelsMax {
		room = min(room, p.bringForward())
	}
	if room <= 0 || len(p.queued) == 0 {
		return
	}
	if ch := p.freeChannel(); ch == nil {
		p.connectSoon()
	} else if !ch.isWriting {
		p.sendBatch(ch, room)
		p.flushSoon()
		ch.write()
	}
}

func (p *pool) freeChannel() *channel {
	for _, ch := range p.channels {
		if (ch.isPipelined || len(ch.open) == 0) && !ch.isDraining && ch.address == p.brokers.current.Load() {
			return ch
		}
	}
	return nil
}

// bringForward moves the calls that may have a channel to the front of the queue, and returns their number.
func (p *pool) bringForward() int {
	busy, batches := 0, map[string]int{}
	for _, ch := range p.channels {
		busy += min(1, len(ch.open))
		queues := map[string]bool{}
		for _, call := range ch.open {
			if !queues[call.queue] {
				queues[call.queue] = true
				batches[call.queue]++
			}
		}
	}
	var front, back []*pendingCall
	for _, call := range p.queued {
		if busy < channelsMax || batches[call.queue] < batchesOfQueueMax {
			front = append(front, call)
		} else {
			back = append(back, call)
		}
	}
	p.queued = append(front, back...)
	return len(front)
}

func (p *pool) sendBatch(ch *channel, room int) {
	count := fitting(p.queued, func(call *pendingCall) int { return len(call.text) + callOverheadBytes }, room, callsBytesMax)
	for at := 0; at < count; at++ {
		if most := p.queued[at].batchMax; most > 0 {
			count = min(count, max(most, at))
		}
	}
	ch.send(p.queued[:count])
	p.queued = slices.Delete(p.queued, 0, count)
}

func (p *pool) connectSoon() {
	if p.isConnecting {
		return
	}
	for _, ch := range slices.Clone(p.channels) {
		// It leads to a broker that is no longer in use.
		if len(ch.open) == 0 {
			ch.close(nil, nil)
		}
	}
	if len(p.channels) < channelsMax+spareChannelsMax {
		a := p.brokers.current.Load()
		p.isConnecting = true
		go p.connect(a, !p.isForLarge && time.Now().After(p.proxiedUntil[a]))
	}
}

func (p *pool) connect(a *address, mayPipeline bool) {
	probe := ""
	if mayPipeline {
		probe = emptyBatch
	}
	l, err := p.brokers.dial(p.brokers.life, a, callsRoute, probe)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isConnecting = false
	switch {
	case p.brokers.life.Err() != nil:
		if l != nil {
			l.close()
		}
		p.failQueued(errClosed())
	case err != nil:
		if !hasStatus(err, 401) {
			p.brokers.blame(a, err)
		}
		// No call was sent, so no outcome is in doubt.
		if isOutage(err) && !isUnserved(err) {
			err = fail("unreachable", "%s", detail(err).Message)
		}
		p.failQueued(err)
	case l == nil:
		p.proxiedUntil[a] = time.Now().Add(probeAgain)
	default:
		p.channels = append(p.channels, openChannel(p, l, mayPipeline))
	}
	p.flushSoon()
}

// dial sends the body `probe` twice, unless it is empty. It returns no link if the broker does not see the second behind the first.
func (b *brokers) dial(ctx context.Context, a *address, route, probe string) (*link, error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	if err := b.token.replace(ctx, ""); err != nil {
		return nil, err
	}
	w := &wait{address: a, silenceMax: callsSilence, isMovable: true, abort: abort}
	if !b.addWait(w) {
		return nil, errClosed()
	}
	defer b.removeWait(w)
	l, err := dialLink(ctx, a)
	if err != nil || probe == "" {
		return l, err
	}
	defer time.AfterFunc(a.connectMax, func() { abort(errSilent(a)) }).Stop()
	stop := context.AfterFunc(ctx, l.close)
	response, body, err := l.ask(ctx, bytes.Repeat(l.appendPost(nil, route, b.token.get(), []byte(probe)), 2))
	if err == nil {
		err = b.heard(a, response, body)
	}
	if err == nil && slices.ContainsFunc(bytes.Split(body, []byte("\n")), saysNoneIsOpen) {
		if !response.Close && stop() {
			return l, nil
		}
		err = errUnread(a)
	}
	l.close()
	return nil, err
}

// saysNoneIsOpen knows the line that ends a response because the next request has arrived.
func saysNoneIsOpen(line []byte) bool {
	var it outcome
	return json.Unmarshal(line, &it) == nil && it.Open != nil && *it.Open == 0
}

func (p *pool) failQueued(err error) {
	for _, call := range p.queued {
		call.end(err)
	}
	p.queued = nil
}

// sweepWhileInUse is the one timer that all calls share.
func (p *pool) sweepWhileInUse() {
	for isInUse := true; isInUse; {
		p.brokers.sleep(context.Background(), sweepPeriod, nil)
		if p.brokers.life.Err() != nil {
			p.close()
		}
		p.mu.Lock()
		now := time.Now()
		p.queued = slices.DeleteFunc(p.queued, func(call *pendingCall) bool {
			isLate := call.deadline.Before(now)
			if isLate {
				call.end(errNotTaken())
			}
			return isLate
		})
		for _, ch := range slices.Clone(p.channels) {
			ch.sweep(now)
		}
		p.flushSoon()
		isInUse = len(p.queued)+len(p.channels) > 0 || p.isConnecting
		p.isSweeping = isInUse
		p.mu.Unlock()
	}
}

func (call *pendingCall) end(err error) {
	call.channel = nil
	if !call.isAbandoned {
		call.done <- err
	}
}
