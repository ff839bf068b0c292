// Leaves a broker that has fallen silent: one that sends nothing while requests wait, and does not answer a ping either.
// Time is counted in ticks, so a program that was paused does not blame the broker.

package queen

import (
	"cmp"
	"context"
	"net/http"
	"time"
)

const (
	// The silence after which the broker is pinged, with calls open and with only pops waiting.
	callsSilence, popsSilence = 250 * time.Millisecond, time.Second
	tick                      = 125 * time.Millisecond
	pingTicks                 = 4
)

// wait is a request in flight, or a connection with open calls.
type wait struct {
	address *address
	// With zero, it causes no ping.
	silenceMax time.Duration
	// Whether it is aborted when its broker is found silent.
	isMovable bool
	abort     context.CancelCauseFunc
}

// addWait returns false if the client is closed.
func (b *brokers) addWait(w *wait) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.life.Err() != nil {
		return false
	}
	b.waits[w] = struct{}{}
	// Behind a single URL, there is nowhere else to go.
	if w.silenceMax > 0 && len(b.addresses) > 1 && !b.isWatching {
		b.isWatching = true
		go b.watch()
	}
	return true
}

func (b *brokers) removeWait(w *wait) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.waits, w)
}

// watch runs while something waits. It also watches a broker that has been left, where pops may still wait.
func (b *brokers) watch() {
	silences := map[*address]*silence{}
	for _, a := range b.addresses {
		silences[a] = &silence{reads: a.reads.Load()}
	}
	ctx, cancel := context.WithCancel(b.life)
	defer cancel()
	for {
		b.sleep(ctx, tick, nil)
		limits := b.silenceLimits()
		if len(limits) == 0 {
			return
		}
		for a, it := range silences {
			switch it.tick(a.reads.Load(), limits[a]) {
			case needsPing:
				ping := &request{method: http.MethodPost, target: callsRoute, body: []byte(`{"requests":[]}`)}
				// Any response counts as a read.
				go b.attempt(ctx, a, ping, (pingTicks+1)*tick)
			case isSilent:
				b.leave(a)
			}
		}
	}
}

// silenceLimits has the brokers for which something waits. If there is none, the watch is over.
func (b *brokers) silenceLimits() map[*address]time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	limits := map[*address]time.Duration{}
	for w := range b.waits {
		if w.silenceMax > 0 && b.life.Err() == nil && (w.isMovable || w.address == b.current.Load()) {
			limits[w.address] = min(cmp.Or(limits[w.address], never), w.silenceMax)
		}
	}
	b.isWatching = len(limits) > 0
	return limits
}

func (b *brokers) leave(a *address) {
	b.failOver(a)
	b.mu.Lock()
	defer b.mu.Unlock()
	for w := range b.waits {
		if w.address == a && w.isMovable {
			w.abort(fail("timeout", "%s has not answered a ping", a.url))
		}
	}
}

type verdict int

const (
	isFine verdict = iota
	needsPing
	isSilent
)

// silence is how long one broker has not been heard.
type silence struct {
	reads            uint64
	length, pingedAt time.Duration
}

// tick takes the broker's count of reads, and the silence that is allowed, which is zero if nothing waits.
func (s *silence) tick(reads uint64, limit time.Duration) verdict {
	s.length += tick
	switch {
	case reads != s.reads || limit == 0:
		*s = silence{reads: reads}
	case s.pingedAt == 0 && s.length >= limit:
		s.pingedAt = s.length
		return needsPing
	case s.pingedAt > 0 && s.length >= s.pingedAt+pingTicks*tick:
		*s = silence{reads: reads}
		return isSilent
	}
	return isFine
}
