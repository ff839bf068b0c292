// A client's token, which may come from a function.

package queen

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
)

type token struct {
	// Nil for a fixed token.
	ask   func() (string, error)
	value atomic.Value
	// Whether a broker has accepted one.
	hasWorked atomic.Bool

	mu     sync.Mutex
	asking *question
}

// question is one call of the function. Requests that are refused together share it.
type question struct {
	done chan struct{}
	err  error
}

func (t *token) get() string {
	value, _ := t.value.Load().(string)
	return value
}

func (t *token) set(value string) error {
	if value == "" || strings.ContainsFunc(value, func(c rune) bool { return c < ' ' || c > '~' }) {
		return invalid("the token is empty, or has a line break or another character that no header may have")
	}
	t.value.Store(value)
	return nil
}

// replace asks the function, unless the token is no longer `old`. With an empty one, it fetches the first.
func (t *token) replace(ctx context.Context, old string) error {
	if t.ask == nil {
		return nil
	}
	t.mu.Lock()
	if t.get() != old {
		t.mu.Unlock()
		return nil
	}
	if t.asking == nil {
		t.asking = &question{done: make(chan struct{})}
		go t.answer(t.asking)
	}
	asking := t.asking
	t.mu.Unlock()
	select {
	case <-asking.done:
		return asking.err
	case <-ctx.Done():
		return fail("token_unavailable", "the function for the token has not returned: %w", ctx.Err())
	}
}

func (t *token) answer(asking *question) {
	value, err := t.ask()
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		err = t.set(value)
	}
	if err != nil {
		asking.err = fail("token_unavailable", "the function for the token has failed: %w", err)
	}
	t.asking = nil
	close(asking.done)
}

// renew takes the 401 of a request with this token. It returns nil if that may be sent again at once, and else its error.
func (t *token) renew(ctx context.Context, refused string, refusal error, isFirst bool) error {
	if t.ask == nil {
		return refusal
	}
	if err := t.replace(ctx, refused); err != nil {
		return err
	}
	if isFirst && t.get() != refused {
		return nil
	}
	// Its issuer may be late. But a token that has never worked is a mistake.
	if t.hasWorked.Load() {
		return fail("token_unavailable", "the function has no valid token: %v", refusal)
	}
	return refusal
}
