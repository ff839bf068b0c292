// Pushes and timers.

package queen

import (
	"cmp"
	"context"
	"fmt"
	"time"
	"unicode/utf8"
	"uuid"
)

const (
	timersMax = 256
	delayMax  = 90 * 24 * time.Hour
)

// PushOptions are those of [Client.Push].
type PushOptions struct {
	Partition string
	Headers   map[string]string
	// TransactionID is how the queue knows repeats. By default it is new.
	TransactionID string
	// Delay holds the message back.
	Delay time.Duration
}

// Push is a push in a [Transaction].
type Push struct {
	Queue   string
	Payload any
	PushOptions
}

// Push stores a message in a durable queue, and returns its transaction id. Concurrent pushes are batched, and have no order.
func (c *Client) Push(ctx context.Context, queue string, payload any, options *PushOptions) (string, error) {
	push := c.prepare(ctx, Push{queue, payload, orZero(options)})
	encoded, err := push.encode()
	switch {
	case err != nil:
	case push.Delay != 0:
		err = c.schedule(ctx, queue, [][]byte{encoded})
	default:
		err = c.pusher.push(ctx, queue, encoded)
	}
	if err != nil {
		return "", err
	}
	return push.TransactionID, nil
}

// PushManyOptions are those of [Client.PushMany].
type PushManyOptions struct {
	Partition string
	Headers   map[string]string
	// Delay holds the messages back.
	Delay time.Duration
}

// PushMany stores messages in this order, and returns their transaction ids. After an error, the first of them may be stored.
func (c *Client) PushMany(ctx context.Context, queue string, payloads []any, options *PushManyOptions) (_ []string, err error) {
	o := orZero(options)
	headers, ids, left := c.headers(ctx, o.Headers), make([]string, len(payloads)), make([][]byte, len(payloads))
	for at, payload := range payloads {
		ids[at] = newID()
		if left[at], err = (Push{queue, payload, PushOptions{o.Partition, headers, ids[at], o.Delay}}).encode(); err != nil {
			return nil, err
		}
	}
	send, countMax := c.pusher.pushInOrder, pushesMax
	if o.Delay != 0 {
		send, countMax = c.schedule, timersMax
	}
	for len(left) > 0 {
		count := fitting(left, length, countMax, pushesBytesMax)
		if err := send(ctx, queue, left[:count]); err != nil {
			return nil, err
		}
		left = left[count:]
	}
	return ids, nil
}

// MessageOptions are those of [Client.Schedule] and [Client.PushEphemeral].
type MessageOptions struct {
	Partition string
	Headers   map[string]string
}

// PushEphemeral adds a message to an ephemeral queue.
func (c *Client) PushEphemeral(ctx context.Context, queue string, payload any, options *MessageOptions) error {
	o, message := orZero(options), object{"payload": payload}
	if headers := c.headers(ctx, o.Headers); len(headers) > 0 {
		message["headers"] = headers
	}
	return c.post(ctx, "ephemeral/push", given(object{"queue": queue, "partition": o.Partition, "messages": []object{message}}), nil, false)
}

// Schedule sets a timer that pushes a message after the delay. It replaces the queue's pending timer with this key.
func (c *Client) Schedule(ctx context.Context, queue, key string, payload any, delay time.Duration, options *MessageOptions) error {
	o := orZero(options)
	timer, err := c.prepare(ctx, Push{queue, payload, PushOptions{Partition: o.Partition, Headers: o.Headers, Delay: delay}}).encodeTimer(key)
	if err != nil {
		return err
	}
	return c.schedule(ctx, queue, [][]byte{timer})
}

// Cancel cancels a timer. It returns false if none was pending, so it may have fired.
func (c *Client) Cancel(ctx context.Context, queue, key string) (bool, error) {
	var result struct{ Results [1]pushResult }
	err := c.post(ctx, "timers", object{"operations": []object{{"op": "cancel", "queue": queue, "timerKey": key}}}, &result, true)
	return result.Results[0].Status == "cancelled", err
}

func (c *Client) schedule(ctx context.Context, queue string, timers [][]byte) error {
	var result struct{ Results [1]pushResult }
	err := c.post(ctx, "timers", object{"operations": rawList(timers)}, &result, true)
	c.pusher.warn(queue, result.Results[0].Warning)
	return err
}

// rawList is an array of items that are encoded already.
type rawList [][]byte

func (items rawList) MarshalJSON() ([]byte, error) {
	return append(appendList([]byte{'['}, items), ']'), nil
}

// prepare gives a push its id and the headers of the hook.
func (c *Client) prepare(ctx context.Context, push Push) Push {
	if push.Headers = c.headers(ctx, push.Headers); push.TransactionID == "" {
		push.TransactionID = newID()
	}
	return push
}

// encode returns an item of a push or, with a delay, a timer. That is named after its message and that one's partition, so that
// only a repeat replaces it.
func (p Push) encode() ([]byte, error) {
	// JSON would make different ones equal.
	if !utf8.ValidString(p.Queue) || !utf8.ValidString(p.Partition) || !utf8.ValidString(p.TransactionID) {
		return nil, invalid("the queue, the partition and the transaction id must be UTF-8")
	}
	if p.Delay != 0 {
		return p.encodeTimer(fmt.Sprintf("push:%d:%s:%s", len(p.Partition), p.Partition, p.TransactionID))
	}
	return appendJSON(nil, struct {
		Queue         string            `json:"queue"`
		Partition     string            `json:"partition,omitempty"`
		TransactionID string            `json:"transactionId"`
		Payload       any               `json:"payload"`
		Headers       map[string]string `json:"headers,omitempty"`
	}{p.Queue, p.Partition, p.TransactionID, p.Payload, p.Headers})
}

func (p Push) encodeTimer(key string) ([]byte, error) {
	payload, err := appendJSON(nil, p.Payload)
	if err = cmp.Or(err, checkDuration("the delay", p.Delay, delayMax)); err != nil {
		return nil, err
	}
	timer := given(object{"op": "schedule", "queue": p.Queue, "timerKey": key, "partition": p.Partition, "txn": p.TransactionID})
	// As bytes, the payload becomes base64.
	if timer["delayMs"], timer["payload"] = milliseconds(p.Delay), payload; len(p.Headers) > 0 {
		timer["headers"] = p.Headers
	}
	return appendJSON(nil, timer)
}

// newID returns a UUID of version 7. The broker deduplicates ids that begin with their time without reading its store.
func newID() string { return uuid.NewV7().String() }
