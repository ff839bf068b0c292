// Pops and acks, on both kinds of queues.

package queen

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

const errorCharactersMax = 2000

// Message is a popped message of either kind of queue.
type Message struct {
	Payload          json.RawMessage
	Headers          map[string]string
	Queue, Partition string
	// ID is the transaction id, if it is durable.
	ID string
	// Attempts counts from 1.
	Attempts int

	group string
	// Nil for an ephemeral message.
	lease *lease
}

// Decode decodes the payload, as [json.Unmarshal] does.
func (m *Message) Decode(target any) error { return unmarshal(m.Payload, target) }

type lease struct {
	id, partitionID string
	acksInFlight    atomic.Int32
	// Whether an ack or a transaction has settled the message, so that Work need not.
	isSettled atomic.Bool
}

// PopOptions are those of [Client.Pop].
type PopOptions struct {
	Group, Partition string
	// Batch is the most messages to return, 1 by default.
	Batch int
	// Wait is how long to wait for the first.
	Wait time.Duration
	// Lease replaces the queue's lease time. It is rounded up to seconds.
	Lease time.Duration
}

// Pop leases messages of one partition of a durable queue. A new group starts at the oldest message.
func (c *Client) Pop(ctx context.Context, queue string, options *PopOptions) ([]*Message, error) {
	o := orZero(options)
	if err := cmp.Or(checkPop(queue, o.Batch, o.Wait), checkLease(o.Lease)); err != nil {
		return nil, err
	}
	return c.pop(ctx, queue, o, nil)
}

func checkPop(queue string, batch int, wait time.Duration) error {
	return cmp.Or(checkQueue(queue), checkCount("Batch", batch, batchMax), checkDuration("Wait", wait, waitMax))
}

func (c *Client) pop(ctx context.Context, queue string, o PopOptions, stop <-chan struct{}) (messages []*Message, err error) {
	target := "pop/queue/" + escape(queue)
	if o.Partition != "" {
		target += "/partition/" + escape(o.Partition)
	}
	target += fmt.Sprintf("?batch=%d", cmp.Or(o.Batch, 1))
	if o.Group != "" {
		target += parameter("consumerGroup", o.Group) + "&subscriptionMode=all"
	}
	if o.Lease != 0 {
		target += fmt.Sprintf("&leaseSeconds=%d", seconds(o.Lease))
	}
	var result struct {
		Messages []struct {
			Data                                           json.RawMessage
			Headers                                        storedHeaders
			Partition, TransactionID, PartitionID, LeaseID string
			DeliveryAttempt                                int
		}
	}
	r := request{method: http.MethodGet, target: target, isPop: true, isRepeatable: true, isMovable: o.Wait > 0, wait: o.Wait, stop: stop}
	if err := c.fetch(ctx, r, &result); err != nil {
		return nil, err
	}
	for _, it := range result.Messages {
		held := &lease{id: it.LeaseID, partitionID: it.PartitionID}
		messages = append(messages, &Message{it.Data, it.Headers, queue, it.Partition, it.TransactionID, it.DeliveryAttempt, o.Group, held})
	}
	return messages, nil
}

// storedHeaders are an object or, with the queue option `kafkaPayload`, a list whose values need not be text.
type storedHeaders map[string]string

func (h *storedHeaders) UnmarshalJSON(text []byte) error {
	var pairs []struct{ Key, Value any }
	if text[0] != '[' {
		return json.Unmarshal(text, (*map[string]string)(h))
	}
	err := json.Unmarshal(text, &pairs)
	*h = storedHeaders{}
	for _, pair := range pairs {
		key, hasKey := pair.Key.(string)
		if value, isText := pair.Value.(string); hasKey && isText {
			(*h)[key] = value
		}
	}
	return err
}

// PopEphemeralOptions are those of [Client.PopEphemeral].
type PopEphemeralOptions struct {
	Group, Partition string
	// Batch is the most messages to return, 1 by default.
	Batch int
	// Wait is how long to wait for the first.
	Wait time.Duration
	// With AutoAck, the messages need no ack, and never come back.
	AutoAck bool
}

// PopEphemeral takes messages from an ephemeral queue.
func (c *Client) PopEphemeral(ctx context.Context, queue string, options *PopEphemeralOptions) ([]*Message, error) {
	o := orZero(options)
	if err := checkPop(queue, o.Batch, o.Wait); err != nil {
		return nil, err
	}
	target := fmt.Sprintf("ephemeral/pop?batch=%d&autoAck=%t", cmp.Or(o.Batch, 1), o.AutoAck) +
		parameter("queue", queue) + parameter("group", o.Group) + parameter("partition", o.Partition)
	var result struct{ Messages []Message }
	r := request{method: http.MethodGet, target: target, isPop: true, isRepeatable: !o.AutoAck, isMovable: !o.AutoAck && o.Wait > 0, wait: o.Wait}
	if err := c.fetch(ctx, r, &result); err != nil {
		return nil, err
	}
	var messages []*Message
	for at := range result.Messages {
		message := &result.Messages[at]
		message.Queue, message.group = queue, o.Group
		messages = append(messages, message)
	}
	return messages, nil
}

// Ack completes a message. Under the lease of a durable partition, that also completes the earlier ones.
func (c *Client) Ack(ctx context.Context, message *Message) error {
	return c.ack(ctx, message, "completed", NackOptions{})
}

// NackOptions are those of [Client.Nack]. Only durable messages take them.
type NackOptions struct {
	// Error is the text for a dead letter.
	Error string
	// RetryAfter delays the next attempt.
	RetryAfter time.Duration
}

// Nack fails a message, which uses up an attempt.
func (c *Client) Nack(ctx context.Context, message *Message, options *NackOptions) error {
	return c.ack(ctx, message, "failed", orZero(options))
}

func (c *Client) ack(ctx context.Context, message *Message, status string, o NackOptions) error {
	switch {
	case message == nil || o.RetryAfter < 0:
		return invalid("the message is nil, or RetryAfter is negative")
	case message.lease == nil && o != NackOptions{}:
		return invalid("an ephemeral message takes neither Error nor RetryAfter")
	case message.lease == nil:
		return c.ackEphemeral(ctx, message, status)
	}
	return settle([]*Message{message}, func() error {
		var results [1]struct {
			Success bool
			Error   string
		}
		err := c.post(ctx, "ack", ackOf(message, status, o), &results, true)
		if err == nil && !results[0].Success {
			return fail("lease_lost", "%s", cmp.Or(results[0].Error, "the lease has ended"))
		}
		return err
	})
}

// settle sends the acks of durable messages, and tells Work about them.
func settle(messages []*Message, send func() error) error {
	for _, message := range messages {
		message.lease.acksInFlight.Add(1)
	}
	err := send()
	for _, message := range messages {
		if err == nil {
			message.lease.isSettled.Store(true)
		}
		message.lease.acksInFlight.Add(-1)
	}
	return err
}

func ackOf(message *Message, status string, o NackOptions) object {
	ack := object{"consumerGroup": message.group, "transactionId": message.ID, "partitionId": message.lease.partitionID, "leaseId": message.lease.id}
	ack["status"], ack["error"] = status, strings.ReplaceAll(fmt.Sprintf("%.*s", errorCharactersMax, o.Error), "\x00", "?")
	if o.RetryAfter > 0 {
		ack["retryAfterMs"] = milliseconds(o.RetryAfter)
	}
	return given(ack)
}

func (c *Client) ackEphemeral(ctx context.Context, message *Message, status string) error {
	var result struct{ Results [1]struct{ Outcome string } }
	body := given(object{"queue": message.Queue, "group": message.group, "acks": []object{{"id": message.ID, "status": status}}})
	// The id does not name the lease, so a repeated failure could hit the next delivery.
	if err := c.post(ctx, "ephemeral/ack", body, &result, status == "completed"); err != nil {
		return err
	}
	switch outcome := result.Results[0].Outcome; outcome {
	case "acked", "redelivered":
		return nil
	case "unavailable":
		return fail("unreachable", "the ack's outcome is %q", outcome)
	default:
		return fail("lease_lost", "the ack's outcome is %q", outcome)
	}
}
