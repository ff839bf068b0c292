// The usual response of the hot path, read without allocations. net/http parses all others.

package queen

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"net/http/httputil"
	"strconv"
)

// plainResponse is a 200 that keeps its connection open, and has no header that matters beyond its framing. It is its own Body.
type plainResponse struct {
	http.Response
	reader *bufio.Reader
	sized  io.LimitedReader
	// Nil if the length is known.
	chunks io.Reader
}

// readHead consumes nothing unless the whole head is buffered, and plain.
func (p *plainResponse) readHead(reader *bufio.Reader) bool {
	buffered, _ := reader.Peek(reader.Buffered())
	lines, isOK := bytes.CutPrefix(buffered, []byte("HTTP/1.1 200 OK\r\n"))
	size, framings := int64(-1), 0
	for isOK && !bytes.HasPrefix(lines, []byte("\r\n")) {
		var line []byte
		line, lines, isOK = bytes.Cut(lines, []byte("\n"))
		name, value, _ := bytes.Cut(line, []byte(": "))
		switch string(name) {
		case "content-length":
			number, err := strconv.ParseUint(string(bytes.TrimSuffix(value, []byte("\r"))), 10, 63)
			size, framings, isOK = int64(number), framings+1, isOK && err == nil
		case "transfer-encoding":
			framings, isOK = framings+1, isOK && string(value) == "chunked\r"
		case "content-type", "date", "cache-control", "x-accel-buffering":
		default:
			return false
		}
	}
	if !isOK || framings != 1 {
		return false
	}
	_, _ = reader.Discard(len(buffered) - len(lines) + 2) // That much is buffered.
	p.StatusCode, p.ContentLength, p.Body = http.StatusOK, size, p
	p.reader, p.sized, p.chunks = reader, io.LimitedReader{R: reader, N: size}, nil
	if size < 0 {
		p.chunks = httputil.NewChunkedReader(reader)
	}
	return true
}

func (p *plainResponse) Read(to []byte) (count int, err error) {
	if p.chunks == nil {
		if count, err = p.sized.Read(to); err == io.EOF && p.sized.N > 0 {
			err = io.ErrUnexpectedEOF
		}
		return count, err
	}
	if count, err = p.chunks.Read(to); err == io.EOF {
		// No trailer was announced.
		if end, _ := p.reader.Peek(2); string(end) != "\r\n" {
			return count, io.ErrUnexpectedEOF
		}
		_, _ = p.reader.Discard(2)
		p.chunks, p.sized.N = nil, 0
	}
	return count, err
}

func (p *plainResponse) Close() error { return nil }
