// Batches concurrent durable pushes.
//
// A batch has one attempt in one of a few lanes. If that fails, its pushes go on outside the lanes, by queue and in ever smaller
// parts. So neither a refusal nor a retry holds up others. Their transaction ids make each repeat safe.

package queen

import (
	"cmp"
	"context"
	"net/http"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// One batch fills while the other is committed.
	lanesMax                  = 2
	pushesMax, pushesBytesMax = 1000, 256 << 10
	// Of the batches that have failed, this many are sent at a time.
	repairsMax = 16
	// Pushes that began within a fiftieth of the timeout give up together.
	sameAgesPerTimeout = 50
	// A warning about a push is logged once for each queue. Beyond this many queues, all are forgotten.
	warnedQueuesMax = 1000
)

type pendingPush struct {
	ctx      context.Context
	queue    string
	encoded  []byte
	deadline time.Time
	done     chan error
}

type pushResult struct{ Status, Code, Warning string }

type pusher struct {
	brokers *brokers
	repairs chan struct{}

	mu     sync.Mutex
	queued []*pendingPush
	lanes  int
	warned map[string]bool
}

func newPusher(b *brokers) *pusher {
	return &pusher{brokers: b, repairs: make(chan struct{}, repairsMax), warned: map[string]bool{}}
}

func (p *pusher) push(ctx context.Context, queue string, encoded []byte) error {
	push := &pendingPush{ctx, queue, encoded, time.Now().Add(p.brokers.timeout), make(chan error, 1)}
	p.mu.Lock()
	if p.queued = append(p.queued, push); p.lanes < lanesMax {
		p.lanes++
		go p.runLane()
	}
	p.mu.Unlock()
	select {
	case err := <-push.done:
		return err
	case <-ctx.Done():
		return cancelled(ctx, nil)
	}
}

// pushInOrder sends one batch of its own.
func (p *pusher) pushInOrder(ctx context.Context, queue string, items [][]byte) error {
	results, err := p.send(ctx, items, request{})
	for _, result := range results {
		err = cmp.Or(err, p.errorOf(queue, result))
	}
	return err
}

func (p *pusher) runLane() {
	for batch := p.takeBatch(); len(batch) > 0; batch = p.takeBatch() {
		if err := p.try(batch, request{isSingle: true}); err != nil {
			byQueue := map[string][]*pendingPush{}
			for _, push := range batch {
				byQueue[push.queue] = append(byQueue[push.queue], push)
			}
			for _, part := range byQueue {
				go p.repair(part, err, len(byQueue) == 1)
			}
		}
	}
}

// takeBatch gives up the lane if there is none.
func (p *pusher) takeBatch() []*pendingPush {
	// Those that were waiting for the last batch may push again.
	runtime.Gosched()
	p.mu.Lock()
	defer p.mu.Unlock()
	count := fitting(p.queued, func(push *pendingPush) int { return len(push.encoded) }, pushesMax, pushesBytesMax)
	batch := p.queued[:count:count]
	if p.queued = p.queued[count:]; count == 0 {
		p.queued, p.lanes = nil, p.lanes-1
	}
	return batch
}

// repair takes pushes to one queue whose batch has failed. `isOwn` says that it had no others.
func (p *pusher) repair(pushes []*pendingPush, first error, isOwn bool) {
	err := first
	if !isOwn || !isAboutItem(first) {
		var again request
		if isOutage(first) {
			again.earlier = first
		}
		p.repairs <- struct{}{}
		err = p.try(pushes, again)
		<-p.repairs
	}
	if half := len(pushes) / 2; err != nil && half > 0 && isAboutItem(err) {
		p.repair(pushes[:half], first, false)
		p.repair(pushes[half:], first, false)
	} else if err != nil {
		// In an outage, only the time of the oldest is over.
		last := pushes[0].deadline.Add(p.brokers.timeout / sameAgesPerTimeout)
		for len(pushes) > 0 && !(isOutage(err) && pushes[0].deadline.After(last)) {
			pushes[0].done <- err
			pushes = pushes[1:]
		}
		if len(pushes) > 0 {
			p.repair(pushes, err, false)
		}
	}
}

// try returns the error of the whole batch, or gives each push its result.
func (p *pusher) try(pushes []*pendingPush, r request) error {
	pushes = slices.DeleteFunc(slices.Clone(pushes), func(push *pendingPush) bool { return push.ctx.Err() != nil })
	if len(pushes) == 0 {
		return nil
	}
	items := make([][]byte, len(pushes))
	for at, push := range pushes {
		items[at] = push.encoded
	}
	r.deadline = pushes[0].deadline
	results, err := p.send(context.Background(), items, r)
	for at, result := range results {
		pushes[at].done <- p.errorOf(pushes[at].queue, result)
	}
	return err
}

func (p *pusher) send(ctx context.Context, items [][]byte, r request) (results []pushResult, err error) {
	r.method, r.target, r.isRepeatable, r.isMovable = http.MethodPost, "push", true, true
	r.body = append(appendList([]byte(`{"items":[`), items), "]}"...)
	body, err := p.brokers.do(ctx, r)
	if err != nil {
		return nil, err
	}
	if decode(body, &results) != nil || len(results) != len(items) {
		return nil, unexpected(body)
	}
	return results, nil
}

func (p *pusher) errorOf(queue string, result pushResult) error {
	if result.Status != "queued" && result.Status != "duplicate" && result.Status != "buffered" {
		return fail(cmp.Or(result.Code, "bad_response"), "the push has the status %q", result.Status)
	}
	p.warn(queue, result.Warning)
	return nil
}

func (p *pusher) warn(queue, warning string) {
	if warning == "" {
		return
	}
	p.mu.Lock()
	isNew := !p.warned[queue]
	if isNew && len(p.warned) >= warnedQueuesMax {
		clear(p.warned)
	}
	p.warned[queue] = true
	p.mu.Unlock()
	if isNew {
		p.brokers.log.Warn("a push is stored, with a warning", "queue", queue, "warning", warning)
	}
}
