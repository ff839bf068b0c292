// A worker on one connection, by the route `serve`. Replies leave without waiting for a response, and carry new credit.
// After any trouble, the worker goes back to `exchange`, which knows how to renew a token, retry and split a batch.

package queen

import (
	"bytes"
	"context"
	"slices"
	"time"
)

const (
	serveRoute = "ephemeral/serve"
	// For how long a worker keeps to `exchange` after its stream has ended.
	streamPause = time.Second
)

// stream is guarded by its server's lock. The server's goroutine writes, and another one reads.
type stream struct {
	*link
	scope *scope
	// The requests whose responses have not ended.
	awaited []streamed
	// How many more calls the broker may deliver, and how much of that the current response has passed on.
	credit, open int
	// When the last response ended.
	idleSince time.Time
	// A draining one takes no more requests, and closes after its last response.
	isDraining bool
	// Whether the broker has said that it stops.
	isStopping bool
}

type streamed struct {
	// Nil once they are known to have arrived.
	replies [][]byte
	batch   int
}

// tryStream serves on a stream for as long as that works.
func (s *server) tryStream(stop context.Context) {
	a := s.current.Load()
	if stop.Err() != nil || (a == s.pausedAt && time.Now().Before(s.pausedUntil)) {
		return
	}
	s.mu.Lock()
	s.isHolding = false
	s.sendSoon()
	s.mu.Unlock()
	pause := streamPause
	if l, err := s.dial(stop, a, serveRoute, "{}"); l != nil {
		s.held.close()
		s.runStream(stop, l)
	} else if err == nil || hasStatus(err, 404) {
		pause = probeAgain
	}
	s.pausedAt, s.pausedUntil = a, time.Now().Add(pause)
}

func (s *server) runStream(stop context.Context, l *link) {
	// It awaits the second response of the probe.
	st := &stream{link: l, scope: newScope(s.run, l.address, true), awaited: []streamed{{}}}
	context.AfterFunc(st.scope.ctx, l.close)
	defer st.scope.abort(nil)
	if !s.addWait(&st.scope.wait) {
		return
	}
	defer s.removeWait(&st.scope.wait)
	limit := popWait + s.timeout/attemptsPerTimeout
	st.scope.startTimer(limit)
	defer st.scope.timer.Stop()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.stream = st
	go s.readStream(st)
	for out := []byte(nil); !st.isDraining && stop.Err() == nil && s.current.Load() == l.address; {
		if len(st.awaited) == 0 && time.Since(st.idleSince) > idleMax {
			break
		}
		if out = s.appendRequests(reuse(out), st); len(out) == 0 {
			s.progress.Wait()
			continue
		}
		st.scope.startTimer(limit)
		s.mu.Unlock()
		_, err := l.conn.Write(out)
		s.mu.Lock()
		// There may still be a response that says why. If not, the reader fails too.
		st.isDraining = st.isDraining || err != nil
	}
	s.stream, s.isHolding = nil, false
	// Calls may be delivered until the last response has ended.
	for s.sendSoon(); len(st.awaited) > 0; s.sendSoon() {
		s.progress.Wait()
	}
}

// appendRequests needs the lock. Credit goes with replies, and alone only if the broker has none left.
func (s *server) appendRequests(out []byte, st *stream) []byte {
	if s.isHolding && s.running > 0 {
		return out
	}
	for s.isHolding = false; ; {
		var replies [][]byte
		if len(s.replies) > 0 && !isLarge(s.replies[0]) {
			replies = s.takeReplies(callsBytesMax)
		}
		s.sendSoon()
		batch := 0
		if len(s.unstarted) == 0 {
			batch = max(0, min(s.concurrency-s.running-len(s.replies), s.batchMax)-st.credit)
		}
		if len(replies) == 0 && (batch == 0 || st.credit > 0) {
			return out
		}
		out = st.appendPost(out, serveRoute, s.token.get(), s.encodeExchange(replies, batch))
		st.awaited, st.credit = append(st.awaited, streamed{replies, batch}), st.credit+batch
	}
}

// isLarge says whether a reply avoids the stream, because the broker closes the connection of a body above its limit.
func isLarge(reply []byte) bool { return len(reply) > callsBytesMax }

func (s *server) readStream(st *stream) {
	buffer := make([]byte, 0, readBytes)
	onLines := func(text []byte) { s.onLines(st, text) }
	for isOver := false; !isOver; {
		isLast, refusal, err := st.readLines(s.brokers, buffer, onLines)
		s.mu.Lock()
		if err == nil && len(st.awaited) > 0 {
			s.onStreamResponse(st, refusal != nil)
		}
		isOver = err != nil || isLast
		isLost := err != nil && len(st.awaited) > 0 && !st.isStopping
		if isLost {
			err = st.address.failure(st.scope.ctx, err, true)
			s.failOver(st.address)
		} else if isOver {
			// The broker has not read these.
			for _, request := range st.awaited {
				s.replies = append(s.replies, request.replies...)
			}
		}
		if isOver {
			st.awaited, st.isDraining = nil, true
		}
		if st.isDraining || (st.credit == 0 && !s.isHolding) {
			s.progress.Signal()
		}
		s.mu.Unlock()
		if isLost {
			s.log.Warn("cannot pop, and keeps trying", "queue", s.queue, "error", err)
		}
	}
}

// onStreamResponse needs the lock.
func (s *server) onStreamResponse(st *stream, isRefused bool) {
	if isRefused {
		s.replies, st.isDraining = append(s.replies, st.awaited[0].replies...), true
	}
	st.awaited = slices.Delete(st.awaited, 0, 1)
	st.credit, st.open = st.open, 0
	for _, request := range st.awaited {
		st.credit += request.batch
	}
	if len(st.awaited) == 0 {
		st.idleSince = time.Now()
		st.scope.timer.Stop()
		s.progress.Signal()
	}
}

// onLines starts the handlers of all calls that have arrived together.
func (s *server) onLines(st *stream, text []byte) {
	arrived, all := time.Now(), exchanged{}
	for len(text) > 0 {
		var line []byte
		if line, text, _ = bytes.Cut(text, []byte("\n")); len(trim(line)) > 0 {
			// The payloads outlive the buffer.
			all.parse(bytes.Clone(line), arrived)
		}
	}
	s.logFailures(all.failures)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(st.awaited) > 0 {
		st.awaited[0].replies = nil
	}
	st.credit, st.open = max(0, st.credit-len(all.requests)), st.open+all.open
	s.start(all.requests, arrived)
	if all.isStopping {
		st.isStopping = true
		s.failOver(st.address)
	}
	if all.isStopping || all.popError != nil {
		st.isDraining = true
		s.progress.Signal()
	}
}
