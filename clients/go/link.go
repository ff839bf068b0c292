// A connection of the hot path. net/http's client cannot pipeline, and passes each request through three goroutines.

package queen

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"
)

const (
	readBytes    = 16 << 10
	headBytesMax = 1 << 20
	// Nothing reads a held link between its requests, so it is not trusted for longer.
	heldIdleMax = time.Second
)

type link struct {
	address *address
	conn    net.Conn
	limited io.LimitedReader
	reader  *bufio.Reader
	plain   plainResponse
}

func dialLink(ctx context.Context, a *address) (*link, error) {
	conn, err := a.dial(ctx)
	if err != nil {
		return nil, a.failure(ctx, err, false)
	}
	l := &link{address: a, conn: conn, limited: io.LimitedReader{R: conn}}
	l.reader = bufio.NewReaderSize(&l.limited, readBytes)
	return l, nil
}

// close does not wait to say goodbye in TLS.
func (l *link) close() {
	if secured, ok := l.conn.(interface{ NetConn() net.Conn }); ok {
		secured.NetConn().Close()
	} else {
		l.conn.Close()
	}
}

func (l *link) appendPost(to []byte, route, token string, body []byte) []byte {
	to = append(append(to, "POST "...), l.address.root...)
	to = append(append(to, "/api/v1/"...), route...)
	to = append(append(to, " HTTP/1.1\r\nhost: "...), l.address.host...)
	if token != "" {
		to = append(append(to, "\r\nauthorization: Bearer "...), token...)
	}
	to = append(to, "\r\ncontent-type: application/json\r\ncontent-length: "...)
	to = strconv.AppendInt(to, int64(len(body)), 10)
	return append(append(to, "\r\n\r\n"...), body...)
}

// readHead waits for the next final response, which is valid until the one after it.
func (l *link) readHead() (*http.Response, error) {
	l.limited.N = headBytesMax
	if _, err := l.reader.Peek(1); err != nil {
		return nil, err
	}
	if l.plain.readHead(l.reader) {
		l.limited.N = math.MaxInt64
		return &l.plain.Response, nil
	}
	for {
		response, err := http.ReadResponse(l.reader, nil)
		if err != nil || response.StatusCode >= 200 {
			l.limited.N = math.MaxInt64
			return response, err
		}
	}
}

// ask writes requests, and reads the first response. The caller sees to it that the end of the context closes the link.
func (l *link) ask(ctx context.Context, requests []byte) (response *http.Response, body []byte, err error) {
	// If the write fails, there may still be a response that says why. If not, the read fails too.
	_, _ = l.conn.Write(requests)
	if response, err = l.readHead(); err == nil {
		body, err = readBody(response)
	}
	if err != nil {
		return nil, nil, l.address.failure(ctx, err, true)
	}
	return response, body, nil
}

// readLines reads a response, and passes on whole lines as they arrive.
func (l *link) readLines(b *brokers, buffer []byte, onLines func([]byte)) (isLast bool, refusal, err error) {
	response, err := l.readHead()
	if err != nil {
		return false, nil, err
	}
	if response.StatusCode != 200 {
		body, err := readBody(response)
		return response.Close, cmp.Or(b.heard(l.address, response, body), unexpected(body)), err
	}
	_ = b.heard(l.address, response, nil) // It returns no error for the status 200.
	for err == nil {
		if len(buffer) >= responseBytesMax {
			return false, nil, errTooLarge()
		}
		buffer = slices.Grow(buffer, readBytes/2)
		held, count := len(buffer), 0
		count, err = response.Body.Read(buffer[held:cap(buffer)])
		buffer = buffer[:held+count]
		l.address.reads.Add(1)
		if end := held + bytes.LastIndexByte(buffer[held:], '\n') + 1; end > held {
			onLines(buffer[:end])
			buffer = append(reuse(buffer), buffer[end:]...)
		}
	}
	if err == io.EOF {
		err = nil
	}
	return response.Close, nil, err
}

// heldLink is the link that one goroutine keeps for its requests, which all have the same context.
type heldLink struct {
	// It lasts as long as the link, whose requests thus allocate neither a context nor a timer.
	scope  *scope
	link   *link
	usedAt time.Time
	buffer []byte
}

func (h *heldLink) scopeFor(ctx context.Context, a *address, r *request) *scope {
	if h.link == nil || h.scope.address != a || h.scope.ctx.Err() != nil || time.Since(h.usedAt) > heldIdleMax {
		h.close()
		h.scope = newScope(ctx, a, r.isMovable)
	}
	return h.scope
}

func (h *heldLink) roundTrip(r *request, token string) (response *http.Response, body []byte, err error) {
	if h.link == nil {
		if h.link, err = dialLink(h.scope.ctx, h.scope.address); err != nil {
			return nil, nil, err
		}
		context.AfterFunc(h.scope.ctx, h.link.close)
	}
	h.buffer = h.link.appendPost(reuse(h.buffer), r.target, token, r.body)
	if response, body, err = h.link.ask(h.scope.ctx, h.buffer); err != nil || response.Close {
		h.close()
	}
	h.usedAt = time.Now()
	return response, body, err
}

func (h *heldLink) close() {
	if h.scope != nil {
		h.scope.abort(nil)
	}
	h.scope, h.link = nil, nil
}

// reuse empties a buffer, and lets go of a large one.
func reuse(buffer []byte) []byte {
	if cap(buffer) > 256<<10 {
		return nil
	}
	return buffer[:0]
}
