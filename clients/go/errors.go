// The error types, and which errors allow another attempt.

package queen

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// The causes with which a handler's context ends. [context.Cause] returns them.
var (
	ErrLeaseLost    = errors.New("the lease on the message is lost")
	ErrTimeLimit    = errors.New("the handler has exceeded its time limit")
	ErrCallDeadline = errors.New("the call's deadline has passed")
	ErrStopTimeout  = errors.New("the worker has stopped, and its handlers did not finish in time")
)

// Error is the error of any operation. Find it with [errors.AsType].
type Error struct {
	// Code is the broker's error code, or one of the client's own, which the README lists.
	Code    string
	Message string
	// Status is the HTTP status, if there was one.
	Status int
	// RetryAfter is how long the broker asks to wait. In the error of a [WorkHandler], it delays the next attempt.
	RetryAfter time.Duration
	// Reason says why a call has failed with the code no_reply.
	Reason string

	cause error
	// Whether a request that the broker could not forward has certainly not arrived.
	isNotSent bool
	// Whether it is the status of a whole response. That of a single call may come after a worker has run it.
	isResponse bool
}

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// Unwrap returns the cause, if there is one: a [*WorkerError], or the error of a context, the network or the token function.
func (e *Error) Unwrap() error { return e.cause }

// WorkerError is a worker's own error. A [ServeHandler] returns it, and its caller finds it with [errors.AsType].
type WorkerError struct {
	// Code is for programs, and must not be empty.
	Code    string `json:"code"`
	Message string `json:"message,omitempty"`
}

func (e *WorkerError) Error() string { return e.Code + ": " + e.Message }

// fail makes an Error. The argument of a %w is its cause.
func fail(code, format string, arguments ...any) error {
	err := fmt.Errorf(format, arguments...)
	return &Error{Code: code, Message: err.Error(), cause: errors.Unwrap(err)}
}

func invalid(format string, arguments ...any) error { return fail("invalid", format, arguments...) }

func errClosed() error { return fail("closed", "the client is closed") }

// cancelled is the error of an operation whose context has ended. `last` is that of its last attempt, if any.
func cancelled(ctx context.Context, last error) error {
	if last != nil {
		return fail("cancelled", "%w, after %v", ctx.Err(), last)
	}
	return fail("cancelled", "%w", ctx.Err())
}

// detail is never nil.
func detail(err error) *Error {
	if found, _ := errors.AsType[*Error](err); found != nil {
		return found
	}
	return &Error{}
}

func hasCode(err error, codes ...string) bool { return slices.Contains(codes, detail(err).Code) }

func hasStatus(err error, statuses ...int) bool { return slices.Contains(statuses, detail(err).Status) }

// isUnserved says whether the request had no effect, and another broker may take it.
func isUnserved(err error) bool {
	return detail(err).isNotSent ||
		hasCode(err, "unreachable", "tls", "no_such_route", "overloaded", "ephemeral_unavailable", "auth_unavailable", "token_unavailable")
}

// isOutage says whether the broker or the way to it has failed. The request may have had its effect.
func isOutage(err error) bool {
	return hasCode(err, "unreachable", "connection_lost", "timeout", "token_unavailable") || detail(err).Status >= 500
}

// isAboutOwner says whether the broker works, and something else has failed it. That might be the client's next broker.
func isAboutOwner(err error) bool {
	return hasCode(err, "ephemeral_forward_failed", "owner_moved", "token_unavailable")
}

// isAboutBody says whether a single item may be why a whole batch was refused.
func isAboutBody(err error) bool { return hasStatus(err, 400, 403, 413) }

// isAboutItem says whether one push may have caused the refusal of its batch, so that the others could succeed without it.
func isAboutItem(err error) bool { return hasStatus(err, 400, 403, 404, 409, 413, 429) }

// outcome is the JSON in which the broker reports a status. Error responses, lines of `requests` and results of `exchange` share it.
type outcome struct {
	ID                  *uint64
	Open                *int
	Status              int
	Code, Error, Reason string
	RetryAfterMs        int64
	WorkerError         *WorkerError
	Stopping, NotSent   bool
}

func (o *outcome) asError() *Error {
	err := &Error{Code: o.Code, Message: o.Error, Status: o.Status, Reason: o.Reason, isNotSent: o.NotSent}
	err.RetryAfter = time.Duration(o.RetryAfterMs) * time.Millisecond
	switch {
	case o.WorkerError != nil:
		err.Message, err.cause = o.WorkerError.Message, o.WorkerError
	case o.Reason == "timeout":
		err.cause = context.DeadlineExceeded
	case o.Code == "":
		err.Code = "bad_response"
	}
	return err
}

// refusal is the error of a response, which may be a proxy's.
func refusal(response *http.Response, body []byte) error {
	var it outcome
	if json.Unmarshal(body, &it) != nil || it.Error == "" {
		it.Error = fmt.Sprintf("status %d: %.200q", response.StatusCode, body)
	}
	err := it.asError()
	err.Status, err.isResponse = response.StatusCode, true
	if seconds, bad := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 31); bad == nil {
		err.RetryAfter = time.Duration(seconds) * time.Second
	}
	return err
}

func unexpected(body []byte) error { return fail("bad_response", "unexpected JSON: %.200q", body) }
