// A connection with its open calls. Its pool's lock is held in all methods, unless they say otherwise.

package queen

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"time"
)

// The broker ends a call at its deadline. If it has not done so this much later, it counts as silent.
const grace = 2 * time.Second

type channel struct {
	*link
	pool        *pool
	isPipelined bool
	open        map[uint64]*pendingCall
	nextID      uint64
	// The requests whose responses have not ended.
	awaited []batch
	// What is still to be written, and the buffer that it alternates with.
	out, spare []byte
	cancelled  []uint64
	usedAt     time.Time
	// Set while calls are open.
	wait *wait
	// A draining one takes no more calls, and closes after its last.
	isDraining, isWriting, isClosed bool
}

// batch is a request with the calls from the id `first` up to `end`.
type batch struct {
	first, end uint64
	token      string
}

func openChannel(p *pool, l *link, isPipelined bool) *channel {
	ch := &channel{link: l, pool: p, isPipelined: isPipelined, open: map[uint64]*pendingCall{}, usedAt: time.Now()}
	if isPipelined {
		// The second request of the probe.
		ch.awaited = []batch{{}}
	}
	go ch.readUntilClosed()
	return ch
}

func (ch *channel) send(calls []*pendingCall) {
	first, body := ch.nextID, append(reuse(ch.pool.body), `{"requests":[`...)
	ch.usedAt = time.Now()
	for at, call := range calls {
		if at > 0 {
			body = append(body, ',')
		}
		call.channel, call.id, ch.open[ch.nextID] = ch, ch.nextID, call
		ch.nextID++
		// An older broker only knows the timeout.
		leftMs := max(1, milliseconds(call.deadline.Sub(ch.usedAt)))
		body = strconv.AppendUint(append(body, `{"id":`...), call.id, 10)
		body = strconv.AppendInt(append(body, `,"timeout":`...), leftMs, 10)
		body = strconv.AppendInt(append(body, `,"deadline":`...), leftMs, 10)
		body = append(append(append(body, ','), call.text...), '}')
	}
	if body = append(body, ']'); ch.isPipelined {
		body = append(body, `,"pipelined":true`...)
	}
	ch.pool.body = append(body, '}')
	ch.post(ch.pool.body, first)
	if ch.wait == nil {
		ch.wait = &wait{address: ch.address, silenceMax: callsSilence}
		ch.pool.brokers.addWait(ch.wait)
	}
}

func (ch *channel) post(body []byte, first uint64) {
	token := ch.pool.brokers.token.get()
	ch.out = ch.appendPost(ch.out, callsRoute, token, body)
	ch.awaited = append(ch.awaited, batch{first, ch.nextID, token})
}

// write sends what has been posted, and releases the lock meanwhile.
func (ch *channel) write() {
	if ch.isWriting {
		return
	}
	if len(ch.cancelled) > 0 {
		body, _ := json.Marshal(object{"requests": []int{}, "cancel": ch.cancelled, "pipelined": true})
		ch.cancelled = nil
		ch.post(body, ch.nextID)
	}
	if len(ch.out) == 0 || ch.isClosed {
		return
	}
	out := ch.out
	ch.out, ch.spare, ch.isWriting = ch.spare, nil, true
	ch.pool.mu.Unlock()
	_, err := ch.conn.Write(out)
	ch.pool.mu.Lock()
	ch.spare, ch.isWriting = reuse(out), false
	if err != nil {
		// The reader closes it, but there may still be a response that says why.
		ch.isDraining = true
		_ = ch.conn.SetReadDeadline(time.Now().Add(grace))
	}
	if len(ch.out)+len(ch.cancelled) > 0 {
		ch.writeSoon()
	}
	ch.pool.flushSoon()
}

func (ch *channel) writeSoon() {
	go func() {
		ch.pool.mu.Lock()
		defer ch.pool.mu.Unlock()
		ch.write()
	}()
}

func (ch *channel) cancel(id uint64) {
	if ch.closeIfAbandoned(); ch.isPipelined && !ch.isClosed {
		if ch.cancelled = append(ch.cancelled, id); len(ch.cancelled) == 1 {
			ch.writeSoon()
		}
	}
}

func (ch *channel) sweep(now time.Time) {
	for id, call := range ch.open {
		if now.Sub(call.deadline) > grace {
			delete(ch.open, id)
			call.end(errSilent(ch.address))
			ch.drain()
		}
	}
	if len(ch.open) == 0 {
		ch.stopWaiting()
		ch.isDraining = ch.isDraining || now.Sub(ch.usedAt) > idleMax
	}
	if ch.isDraining {
		ch.closeIfAbandoned()
	}
}

func (ch *channel) drain() {
	ch.isDraining = true
	ch.pool.brokers.failOver(ch.address)
}

func (ch *channel) stopWaiting() {
	if ch.wait != nil {
		ch.pool.brokers.removeWait(ch.wait)
		ch.wait = nil
	}
}

func (ch *channel) closeIfAbandoned() {
	if ch.isPipelined && !ch.isDraining {
		return
	}
	for _, call := range ch.open {
		if !call.isAbandoned {
			return
		}
	}
	ch.close(nil, nil)
}

// close fails the open calls. Those of requests without a response get `unanswered`, if that is given.
func (ch *channel) close(err, unanswered error) {
	if ch.isClosed {
		return
	}
	if err == nil {
		err = fail("connection_lost", "the connection to %s has ended", ch.address.url)
	}
	ch.isClosed = true
	ch.link.close()
	ch.stopWaiting()
	ch.pool.channels = slices.DeleteFunc(ch.pool.channels, func(other *channel) bool { return other == ch })
	if unanswered != nil && len(ch.awaited) > 0 {
		ch.refuse(ch.take(ch.awaited[0].first, ch.nextID), unanswered)
	}
	ch.refuse(ch.take(0, ch.nextID), err)
}

func (ch *channel) take(first, end uint64) (calls []*pendingCall) {
	for id, call := range ch.open {
		if first <= id && id < end {
			calls = append(calls, call)
			delete(ch.open, id)
		}
	}
	slices.SortFunc(calls, func(a, b *pendingCall) int { return int(a.id - b.id) })
	return calls
}

// refuse ends calls. If one of them may be why the broker has refused their batch, they are sent again in halves.
func (ch *channel) refuse(calls []*pendingCall, err error) {
	// A call's own timeout is not the broker's fault, and neither is a close after a cancellation.
	isFault := isUnserved(err) || (isOutage(err) && !hasCode(err, "no_reply"))
	if isFault && slices.ContainsFunc(calls, func(call *pendingCall) bool { return !call.isAbandoned }) {
		ch.pool.brokers.blame(ch.address, err)
	}
	isSplit := len(calls) > 1 && isAboutBody(err) && detail(err).isResponse
	for _, call := range calls {
		if isSplit {
			call.channel, call.batchMax = nil, len(calls)/2
			ch.pool.queued = append(ch.pool.queued, call)
		} else {
			call.end(err)
		}
	}
	ch.pool.flushSoon()
}

// readUntilClosed runs without the lock.
func (ch *channel) readUntilClosed() {
	buffer := make([]byte, 0, readBytes)
	for isClosed := false; !isClosed; {
		isLast, refusal, err := ch.readLines(ch.pool.brokers, buffer, ch.onLines)
		ch.pool.mu.Lock()
		if err != nil {
			ch.close(ch.address.failure(context.Background(), err, true), nil)
		} else {
			ch.onResponse(refusal, isLast)
		}
		isClosed = ch.isClosed
		ch.pool.mu.Unlock()
	}
}

// onLines begins without the lock.
func (ch *channel) onLines(text []byte) {
	ch.pool.mu.Lock()
	defer ch.pool.mu.Unlock()
	replies := 0
	for len(text) > 0 {
		var line []byte
		line, text, _ = bytes.Cut(text, []byte("\n"))
		if len(trim(line)) == 0 || bytes.HasPrefix(line, []byte(`{"open":`)) {
			continue
		}
		if id, reply := parseReply(line); reply != nil {
			if call := ch.open[id]; call != nil {
				delete(ch.open, id)
				call.text = append(call.text[:0], reply...)
				call.end(nil)
				replies++
			}
		} else {
			ch.onOtherLine(line)
		}
	}
	if replies > 0 {
		ch.pool.isAlone = replies == 1
	}
	ch.pool.flushSoon()
}

// parseReply returns no reply for any other kind of line.
func parseReply(line []byte) (id uint64, reply []byte) {
	hasID := false
	isValid := split(line, func(name, value []byte) {
		switch string(name) {
		case `"id"`:
			number, err := strconv.ParseUint(string(value), 10, 64)
			id, hasID = number, err == nil
		case `"reply"`:
			reply = value
		}
	})
	if !isValid || !hasID {
		return 0, nil
	}
	return id, reply
}

func (ch *channel) onOtherLine(line []byte) {
	var it outcome
	switch {
	case json.Unmarshal(line, &it) != nil:
		ch.close(unexpected(line), nil)
	case it.Stopping:
		ch.drain()
	case it.ID != nil && ch.open[*it.ID] != nil:
		call := ch.open[*it.ID]
		delete(ch.open, *it.ID)
		ch.refuse([]*pendingCall{call}, it.asError())
	}
}

func (ch *channel) onResponse(refusal error, isLast bool) {
	if len(ch.awaited) == 0 || ch.isClosed {
		ch.close(nil, nil)
		return
	}
	answered := ch.awaited[0]
	ch.awaited = slices.Delete(ch.awaited, 0, 1)
	hadCalls := answered.first < answered.end
	if refusal != nil {
		ch.refuse(ch.take(answered.first, answered.end), refusal)
	}
	switch {
	case isLast:
		ch.close(nil, errUnread(ch.address))
	case !ch.needsResponse():
	case ch.isPipelined && refusal != nil && hasStatus(refusal, 401):
		go ch.resume(answered.token, refusal, hadCalls)
	case ch.isPipelined && hadCalls:
		ch.post([]byte(emptyBatch), ch.nextID)
		ch.writeSoon()
	default:
		ch.close(nil, nil)
	}
}

// needsResponse says whether calls of earlier batches have no response to arrive in.
func (ch *channel) needsResponse() bool { return len(ch.open) > 0 && len(ch.awaited) == 0 }

// resume gives them one, once there is a valid token. It begins without the lock.
func (ch *channel) resume(refused string, refusal error, isFirst bool) {
	b := ch.pool.brokers
	err := b.token.renew(b.life, refused, refusal, true)
	if err != nil || !isFirst {
		b.sleep(b.life, sweepPeriod, nil)
	}
	ch.pool.mu.Lock()
	defer ch.pool.mu.Unlock()
	if err != nil && hasStatus(err, 401) {
		// The open calls may have run, so this must not look like the refusal of their request.
		final := *detail(err)
		final.isResponse = false
		ch.close(&final, nil)
	} else if ch.needsResponse() {
		ch.post([]byte(emptyBatch), ch.nextID)
		ch.write()
	}
}

func errUnread(a *address) error {
	return fail("unreachable", "%s has closed before it read the request", a.url)
}
