// The worker's side of request and reply. Each `exchange` sends the replies of quick handlers and pops the next requests.
// Other replies go out on another connection. Where it can, a worker uses a stream instead.

package queen

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"
)

const (
	exchangeRoute   = "ephemeral/exchange"
	repliesBytesMax = 1 << 20
	// While handlers are quicker than this, the next pop waits that long to carry their replies.
	holdMax = time.Millisecond
	// A pop takes only as many calls as can start within this time, judged by the last batch. The first takes one.
	startMax = 20 * time.Millisecond

	messagesMember = `,"messages":[`
	handlerFailed  = `{"error":{"code":"handler_failed"}}]}`
	replyRefused   = `{"error":{"code":"reply_refused"}}]}`
)

// ServeHandler returns the reply to a call. A [*WorkerError] goes to the caller. Any other error or a panic is logged, and the
// caller only gets the reason handler_failed. The context ends at the call's deadline, with the cause [ErrCallDeadline].
type ServeHandler func(ctx context.Context, request *Request) (any, error)

// ServeOptions are those of [Client.Serve].
type ServeOptions struct {
	Partition string
	// Concurrency is the most handlers that run at once, 64 by default.
	Concurrency int
}

// Serve replies to the calls of an ephemeral queue. Each is delivered at most once, and no handler starts after its deadline.
//
// It outlives outages, and returns permanent errors such as forbidden. When the context ends or the client is closed, it
// finishes the calls that it has, within the client's timeout, and returns nil.
func (c *Client) Serve(ctx context.Context, queue string, handler ServeHandler, options *ServeOptions) error {
	o := orZero(options)
	if handler == nil {
		return invalid("the handler is nil")
	}
	if err := cmp.Or(checkQueue(queue), checkCount("Concurrency", o.Concurrency, batchMax)); err != nil {
		return err
	}
	pop, _ := appendJSON(nil, given(object{"queue": queue, "partition": o.Partition, "wait": true, "timeout": milliseconds(popWait), "autoAck": true}))
	s := &server{brokers: c.brokers, queue: queue, handler: handler, concurrency: cmp.Or(o.Concurrency, 64), batchMax: 1}
	s.popMembers, s.progress.L = pop[1:len(pop)-1], &s.mu
	return c.runWorker(ctx, s.serve)
}

type server struct {
	*brokers
	queue       string
	handler     ServeHandler
	concurrency int
	popMembers  []byte
	run         context.Context
	held        heldLink
	body        []byte
	holdTimer   *time.Timer
	// The broker that gets no stream for now.
	pausedAt    *address
	pausedUntil time.Time

	mu       sync.Mutex
	progress sync.Cond
	replies  [][]byte
	// Set while a stream takes the replies.
	stream *stream
	// Requests wait better in their queue, where other workers can take them and the broker sees an overload.
	unstarted []*Request
	arrived   time.Time
	// Those that have not ended, including the unstarted ones.
	running int
	// Whether a goroutine is on its way to the unstarted requests.
	hasSpare            bool
	lastBatch, batchMax int
	// While it is holding, replies wait for the next pop.
	isQuick, isHolding, isSending bool
}

func (s *server) serve(run, stop context.Context) (err error) {
	s.run, s.holdTimer = run, time.AfterFunc(never, s.endHold)
	defer s.holdTimer.Stop()
	defer s.held.close()
	for hasFailed := false; err == nil; {
		if !hasFailed {
			s.tryStream(stop)
		}
		replies, room := s.awaitRoom(stop)
		if room == 0 {
			break
		}
		err = s.exchange(stop, replies, room)
		isFirst := !hasFailed
		if hasFailed = err != nil; hasFailed {
			err = s.outlive(stop, err, s.queue, isFirst)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isHolding = false
	for s.sendSoon(); s.running > 0 || s.isSending; {
		s.progress.Wait()
	}
	return err
}

// awaitRoom returns the replies for the next exchange, and how many requests it may pop. That is 0 if the worker has to stop.
func (s *server) awaitRoom(stop context.Context) (replies [][]byte, room int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.isHolding && s.running > 0 {
		s.progress.Wait()
	}
	if s.isHolding && stop.Err() == nil {
		s.isHolding = false
		replies = s.takeReplies(repliesBytesMax)
		s.sendSoon()
		return replies, s.batchMax
	}
	s.isHolding = false
	for s.sendSoon(); stop.Err() == nil; s.progress.Wait() {
		if room = s.concurrency - s.running - len(s.replies); room > 0 && len(s.unstarted) == 0 {
			return nil, min(room, s.batchMax)
		}
	}
	return nil, 0
}

func (s *server) endHold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isHolding && s.running > 0 {
		s.isHolding, s.isQuick = false, false
		s.progress.Signal()
	}
}

// encodeExchange returns a body that is valid until the next one. It has no pop if `batch` is 0.
func (s *server) encodeExchange(replies [][]byte, batch int) []byte {
	body := append(appendList(append(reuse(s.body), `{"pushes":[`...), replies), ']')
	if batch > 0 {
		body = append(append(body, `,"pop":{`...), s.popMembers...)
		body = append(strconv.AppendInt(append(body, `,"batch":`...), int64(batch), 10), '}')
	}
	s.body = append(body, '}')
	return s.body
}

func (s *server) exchange(stop context.Context, replies [][]byte, room int) error {
	body := s.encodeExchange(replies, room)
	response, err := s.do(s.run, request{target: exchangeRoute, body: body, wait: popWait, stop: stop.Done(), isMovable: true, held: &s.held})
	switch {
	case err == nil:
		return s.onResponse(response)
	case len(replies) > 0 && isAboutBody(err):
		s.onRefusal(replies, err)
		return nil
	}
	return err
}

// onResponse starts the handlers, and returns the pop's error.
func (s *server) onResponse(body []byte) error {
	arrived, it := time.Now(), exchanged{}
	it.parse(body, arrived)
	s.logFailures(it.failures)
	s.mu.Lock()
	s.start(it.requests, arrived)
	s.mu.Unlock()
	if it.popError != nil && hasStatus(it.popError, 503) {
		s.blame(s.current.Load(), it.popError)
	}
	return it.popError
}

func (s *server) logFailures(failures []error) {
	for _, failure := range failures {
		s.log.Warn("a reply has failed", "queue", s.queue, "error", failure)
	}
}

// start needs the lock.
func (s *server) start(requests []*Request, arrived time.Time) {
	if len(requests) == 0 {
		return
	}
	if s.running == 0 {
		if s.isHolding = s.isQuick && !s.isSending; s.isHolding {
			s.holdTimer.Reset(holdMax)
		}
	}
	s.running += len(requests)
	if len(s.unstarted) == 0 {
		s.unstarted, s.arrived, s.lastBatch = requests, arrived, len(requests)
	} else {
		s.unstarted, s.lastBatch = append(s.unstarted, requests...), s.lastBatch+len(requests)
	}
	s.keepSpare()
}

// exchanged is the response to an exchange, or some lines of a stream.
type exchanged struct {
	requests []*Request
	// Those of replies.
	failures   []error
	popError   error
	open       int
	isStopping bool
}

// parse adds what an object says. If it is not valid, that counts as the pop's error.
func (e *exchanged) parse(body []byte, arrived time.Time) {
	earlier := len(e.requests)
	errorOf := func(text []byte) error {
		var it outcome
		return cmp.Or(decode(text, &it), error(it.asError()))
	}
	isValid := split(body, func(name, value []byte) {
		switch string(name) {
		case `"messages"`:
			split(value, func(_, text []byte) {
				if r, isValid := parseRequest(text, arrived); isValid {
					e.requests = append(e.requests, r)
				}
			})
		case `"pushes"`:
			if bytes.Contains(value, []byte(`"code"`)) {
				split(value, func(_, text []byte) {
					if bytes.Contains(text, []byte(`"code"`)) {
						e.failures = append(e.failures, errorOf(text))
					}
				})
			}
		case `"popError"`:
			e.popError = errorOf(value)
		case `"open"`:
			e.open, _ = strconv.Atoi(string(value))
		case `"stopping"`:
			e.isStopping = true
		}
	})
	if !isValid {
		e.requests, e.popError = e.requests[:earlier], unexpected(body)
	}
}

// keepSpare needs the lock. Quick handlers share a goroutine, and as soon as one blocks, the spare takes the next request.
func (s *server) keepSpare() {
	if len(s.unstarted) > 0 && !s.hasSpare {
		s.hasSpare = true
		go s.handleUnstarted()
	}
}

func (s *server) handleUnstarted() {
	s.mu.Lock()
	for s.hasSpare = false; len(s.unstarted) > 0; s.mu.Lock() {
		r, arrived, waited := s.unstarted[0], s.arrived, time.Since(s.arrived)
		if s.unstarted = s.unstarted[1:]; len(s.unstarted) == 0 {
			s.onAllStarted(waited)
		}
		s.keepSpare()
		s.mu.Unlock()
		s.handle(r, arrived, waited)
	}
	s.mu.Unlock()
}

func (s *server) handle(r *Request, arrived time.Time, waited time.Duration) {
	var reply []byte
	r.ctx.parent = s.run
	guard(func() error {
		if !r.ctx.deadline.IsZero() && r.ctx.deadline.Sub(arrived) <= waited {
			return nil
		}
		payload, err := s.handler(&r.ctx, r)
		reply, err = s.encodeReply(r, payload, err)
		return err
	}, func(err error) {
		r.ctx.end()
		if err != nil {
			s.log.Error("a handler has failed", "queue", s.queue, "error", err)
			reply = append(replyStart(r.inbox, 0), handlerFailed...)
		}
		isQuick := time.Since(arrived) < holdMax
		s.mu.Lock()
		defer s.mu.Unlock()
		if reply != nil && r.inbox != nil {
			s.replies = append(s.replies, reply)
		}
		s.running, s.isQuick = s.running-1, isQuick
		if s.sendSoon(); !s.isHolding || s.running == 0 {
			s.progress.Signal()
		}
	})
}

// onAllStarted needs the lock.
func (s *server) onAllStarted(waited time.Duration) {
	s.unstarted = nil
	if waited > startMax {
		s.batchMax = max(1, int(time.Duration(s.lastBatch)*startMax/waited))
	} else {
		s.batchMax = min(max(s.batchMax, 2*s.lastBatch), s.concurrency)
	}
	if !s.isHolding {
		s.progress.Signal()
	}
}

// encodeReply takes a handler's results. It returns their error if that is not for the caller.
func (s *server) encodeReply(r *Request, payload any, failure error) ([]byte, error) {
	member := `{"payload":`
	if failure != nil {
		own, isOwn := errors.AsType[*WorkerError](failure)
		if !isOwn || own.Code == "" {
			return nil, failure
		}
		member, payload = `{"error":`, own
	}
	reply, err := appendJSON(append(replyStart(r.inbox, min(len(r.Payload), 1024)), member...), payload)
	if err != nil {
		s.log.Error("a reply cannot be encoded", "queue", s.queue, "error", err)
		return append(replyStart(r.inbox, 0), replyRefused...), nil
	}
	return append(reply, "}]}"...), nil
}

func replyStart(inbox []byte, guessedBytes int) []byte {
	return append(append(append(make([]byte, 0, len(inbox)+guessedBytes+48), `{"queue":`...), inbox...), messagesMember...)
}

func (s *server) takeReplies(bytesMax int) [][]byte {
	count := fitting(s.replies, length, batchMax, bytesMax)
	taken := s.replies[:count]
	s.replies = append(make([][]byte, 0, len(s.replies)), s.replies[count:]...)
	return taken
}

// needsExchange says whether the next reply is one that no stream takes.
func (s *server) needsExchange() bool {
	return len(s.replies) > 0 && (s.stream == nil || isLarge(s.replies[0]))
}

// sendSoon needs the lock.
func (s *server) sendSoon() {
	if !s.needsExchange() || s.isHolding || s.isSending {
		return
	}
	s.isSending = true
	go func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for s.needsExchange() {
			replies := s.takeReplies(repliesBytesMax)
			s.progress.Signal()
			s.mu.Unlock()
			s.send(replies)
			s.mu.Lock()
		}
		s.isSending = false
		s.progress.Signal()
	}()
}

func (s *server) send(replies [][]byte) {
	body := append(appendList([]byte(`{"pushes":[`), replies), "]}"...)
	response, err := s.do(s.run, request{method: http.MethodPost, target: exchangeRoute, body: body, isMovable: true})
	if err == nil {
		err = s.onResponse(response)
	}
	if err != nil {
		s.onRefusal(replies, err)
	}
}

func (s *server) onRefusal(replies [][]byte, err error) {
	if half := len(replies) / 2; half > 0 && isAboutBody(err) {
		s.send(replies[:half])
		s.send(replies[half:])
		return
	}
	s.log.Warn("replies have failed", "queue", s.queue, "count", len(replies), "error", err)
	// An older broker refuses every error.
	if start, message, _ := bytes.Cut(replies[0], []byte(messagesMember)); hasStatus(err, 400, 413) && string(message) != replyRefused {
		s.send([][]byte{[]byte(string(start) + messagesMember + replyRefused)})
	}
}
