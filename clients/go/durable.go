// What durable queues have besides push, pop, ack and timers: options, transactions and dead letters.

package queen

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

const (
	noGroup    = "__QUEUE_MODE__"
	lettersMax = 1000
	// A redrive responds after this time at the latest, and counts at most this many remaining letters.
	redriveWait, remainingMax = 10 * time.Second, 10_000
)

// Configure creates a durable queue or changes these options, which have the broker's names. It returns all its options.
func (c *Client) Configure(ctx context.Context, queue string, options map[string]any) (map[string]any, error) {
	if options == nil {
		options = object{}
	}
	var result struct{ Options object }
	err := c.post(ctx, "configure", object{"queue": queue, "options": options}, &result, true)
	return result.Options, err
}

// Transaction is what [Client.Transaction] does.
type Transaction struct {
	// Acks are durable messages to complete. A [WorkHandler] may complete its own message this way.
	Acks   []*Message
	Pushes []Push
	// Keys are operations of the broker's route `kv`.
	Keys []map[string]any
}

// Transaction completes messages, pushes others and changes keys, all or nothing. It returns the JSON results for Keys.
// A rollback is an error, such as lease_lost or kv_precondition.
func (c *Client) Transaction(ctx context.Context, t Transaction) (results []json.RawMessage, err error) {
	body, isRepeatable, err := c.encodeTransaction(ctx, t)
	if err != nil {
		return nil, err
	}
	var response struct {
		Success       bool
		Reason, Error string
		Results       []json.RawMessage
	}
	err = settle(t.Acks, func() error {
		if err := c.post(ctx, "transaction", body, &response, isRepeatable); err != nil || response.Success {
			return err
		}
		if response.Reason == "ack_rejected" {
			response.Reason = "lease_lost"
		}
		return fail(cmp.Or(response.Reason, "bad_response"), "%s", response.Error)
	})
	if err != nil {
		return nil, err
	}
	for _, result := range response.Results {
		var it struct{ Type string }
		if decode(result, &it) == nil && it.Type == "kv" {
			results = append(results, result)
		}
	}
	return results, nil
}

func (c *Client) encodeTransaction(ctx context.Context, t Transaction) (body object, isRepeatable bool, err error) {
	operations, timers := []object{}, rawList{}
	for _, message := range t.Acks {
		if message == nil || message.lease == nil {
			return nil, false, invalid("a transaction takes only durable messages")
		}
		ack := ackOf(message, "completed", NackOptions{})
		ack["type"] = "ack"
		operations = append(operations, ack)
	}
	for _, push := range t.Pushes {
		if encoded, err := c.prepare(ctx, push).encode(); err != nil {
			return nil, false, err
		} else if push.Delay != 0 {
			timers = append(timers, encoded)
		} else {
			operations = append(operations, object{"type": "push", "items": rawList{encoded}})
		}
	}
	if body = (object{"operations": operations}); len(timers) > 0 {
		body["timers"] = timers
	}
	if len(t.Keys) > 0 {
		body["kv"] = t.Keys
	}
	// The broker only knows a repeat by its pushes and acks.
	return body, len(operations) > 0 || len(t.Keys) == 0, nil
}

// DeadLetter is a message that a group has given up.
type DeadLetter struct {
	ID        string
	Payload   json.RawMessage
	Headers   map[string]string
	Partition string
	// Group is empty for pops without one.
	Group string
	Error string
}

// DeadLettersOptions are those of [Client.DeadLetters].
type DeadLettersOptions struct {
	// Group selects the letters of one group.
	Group string
	// Limit is 100 by default.
	Limit int
}

// DeadLetters lists a queue's newest dead letters.
func (c *Client) DeadLetters(ctx context.Context, queue string, options *DeadLettersOptions) (letters []DeadLetter, err error) {
	o := orZero(options)
	if err := cmp.Or(checkQueue(queue), checkCount("Limit", o.Limit, lettersMax)); err != nil {
		return nil, err
	}
	var result struct {
		Messages []struct {
			ID, Partition, ConsumerGroup, ErrorMessage string
			Data                                       json.RawMessage
			Headers                                    storedHeaders
		}
	}
	target := fmt.Sprintf("dlq?limit=%d", cmp.Or(o.Limit, 100)) + parameter("queue", queue) + parameter("consumerGroup", o.Group)
	if err := c.fetch(ctx, request{method: http.MethodGet, target: target, isRepeatable: true}, &result); err != nil {
		return nil, err
	}
	for _, it := range result.Messages {
		if it.ConsumerGroup == noGroup {
			it.ConsumerGroup = ""
		}
		letters = append(letters, DeadLetter{it.ID, it.Data, it.Headers, it.Partition, it.ConsumerGroup, it.ErrorMessage})
	}
	return letters, nil
}

// RedriveOptions are those of [Client.Redrive] and [Client.RedriveAll].
type RedriveOptions struct {
	// Group selects the letters of one group, and no other group gets them again.
	Group string
}

// Redrive puts back the dead letters with these ids, and returns their number. Without ids, it does nothing.
func (c *Client) Redrive(ctx context.Context, queue string, ids []string, options *RedriveOptions) (int, error) {
	if len(ids) == 0 {
		return 0, nil
	}
	return c.redrive(ctx, object{"queue": queue, "ids": ids}, orZero(options))
}

// RedriveAll puts back all dead letters, and returns their number.
func (c *Client) RedriveAll(ctx context.Context, queue string, options *RedriveOptions) (int, error) {
	return c.redrive(ctx, object{"queue": queue}, orZero(options))
}

func (c *Client) redrive(ctx context.Context, body object, o RedriveOptions) (total int, err error) {
	if o.Group != "" {
		body["consumerGroup"], body["groupOnly"] = o.Group, true
	}
	r := request{method: http.MethodPost, target: "dlq/redrive", isRepeatable: true, wait: redriveWait}
	r.body, err = appendJSON(nil, body)
	for before := remainingMax; err == nil; {
		var result struct{ Redriven, Remaining int }
		err = c.fetch(ctx, r, &result)
		total += result.Redriven
		// Jobs that fail again at once would keep it going.
		if result.Redriven == 0 || result.Remaining == 0 || (before <= result.Remaining && result.Remaining < remainingMax) {
			break
		}
		before = result.Remaining
	}
	return total, err
}
