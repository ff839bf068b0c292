package queen

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"testing"
)

func FuzzAPlainResponseIsWhatNetHTTPReads(f *testing.F) {
	for _, seed := range []string{
		"content-length: 2\r\n\r\n{}next", "content-length: 9\r\n\r\n{}", "connection: close\r\ncontent-length: 0\r\n\r\n",
		"content-type: a\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\nnext", "transfer-encoding: chunked\r\n\r\n2\r\n{}\r\n",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, rest string) {
		text := []byte("HTTP/1.1 200 OK\r\n" + rest)
		ours, theirs := bufio.NewReader(bytes.NewReader(text)), bufio.NewReader(bytes.NewReader(text))
		var plain plainResponse
		ours.Peek(1)
		if !plain.readHead(ours) {
			if left, _ := io.ReadAll(ours); !bytes.Equal(left, text) {
				t.Fatalf("only %q is left", left)
			}
			return
		}
		body, err := io.ReadAll(&plain)
		// It is stricter about headers that we skip, and takes trailers.
		response, strict := http.ReadResponse(theirs, nil)
		if strict != nil || err != nil {
			return
		}
		wanted, err := io.ReadAll(response.Body)
		left, _ := io.ReadAll(ours)
		wantedLeft, _ := io.ReadAll(theirs)
		if err != nil || response.Close || !bytes.Equal(body, wanted) || !bytes.Equal(left, wantedLeft) {
			t.Fatalf("got %q and %q, want %q and %q, %v", body, left, wanted, wantedLeft, err)
		}
	})
}
