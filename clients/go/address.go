// One broker: how to connect to it, and single requests through net/http.

package queen

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const (
	idleConnectionsMax = 64
	// Below the usual idle timeouts of brokers and proxies, so that no request crosses their close.
	idleMax = 25 * time.Second
	// For a response, or for one line of a streamed one.
	responseBytesMax = 256 << 20
)

type address struct {
	url, network, endpoint, host, root string
	tls                                *tls.Config
	connectMax                         time.Duration
	transport                          *http.Transport
	// How often it has been heard.
	reads atomic.Uint64
}

func newAddress(text string, config *tls.Config, connectMax time.Duration) (*address, error) {
	parts, err := url.Parse(text)
	if err != nil || parts.User != nil || parts.RawQuery != "" || parts.Fragment != "" {
		// It may hold a password, so it is not quoted.
		return nil, invalid("a broker's URL is malformed, or has a user, a query or a fragment")
	}
	a := &address{url: text, connectMax: connectMax}
	port, isWeb := map[string]string{"http": "80", "https": "443"}[parts.Scheme]
	switch {
	case parts.Scheme == "unix" && parts.Path != "" && parts.Host == "":
		a.network, a.endpoint, a.host = "unix", parts.Path, "localhost"
	case !isWeb || parts.Hostname() == "":
		return nil, invalid("%q is not http://HOST:PORT, https://HOST:PORT or unix:///PATH", text)
	case config != nil && parts.Scheme == "http":
		return nil, invalid("TLS is given, but %q is not https://", text)
	default:
		a.network, a.endpoint = "tcp", net.JoinHostPort(parts.Hostname(), cmp.Or(parts.Port(), port))
		a.host, a.root = parts.Host, strings.TrimRight(parts.EscapedPath(), "/")
	}
	if parts.Scheme == "https" {
		a.tls = cmp.Or(config, &tls.Config{}).Clone()
		a.tls.ServerName, a.tls.NextProtos = cmp.Or(a.tls.ServerName, parts.Hostname()), nil
	}
	a.transport = &http.Transport{
		DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return a.dial(ctx) },
		DisableCompression:  true,
		MaxIdleConnsPerHost: idleConnectionsMax,
		IdleConnTimeout:     idleMax,
	}
	return a, nil
}

func (a *address) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, a.connectMax)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, a.network, a.endpoint)
	if err != nil {
		return nil, fail("unreachable", "%s: %w", a.url, err)
	}
	if a.tls == nil {
		return conn, nil
	}
	secured := tls.Client(conn, a.tls)
	if err = secured.HandshakeContext(ctx); err == nil {
		return secured, nil
	}
	conn.Close()
	broken, isBroken := errors.AsType[*net.OpError](err)
	if ctx.Err() != nil || errors.Is(err, io.EOF) || (isBroken && broken.Op != "remote error") {
		return nil, fail("unreachable", "%s: %w", a.url, err)
	}
	return nil, fail("tls", "%s: %w", a.url, err)
}

// prefix is what precedes a target in a request. A relative one lies below /api/v1.
func (a *address) prefix(target string) string {
	if strings.HasPrefix(target, "/") {
		return a.root
	}
	return a.root + "/api/v1/"
}

func (a *address) roundTrip(ctx context.Context, r *request, target, token string) (*http.Response, []byte, error) {
	var isSent atomic.Bool
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { isSent.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { isSent.Store(true) },
	}
	// The scheme is always http, because dial does the handshake.
	sent := &http.Request{Method: r.method, URL: &url.URL{Scheme: "http", Host: a.host, Opaque: a.prefix(target) + target}, Header: http.Header{}}
	if token != "" {
		sent.Header.Set("Authorization", "Bearer "+token)
	}
	if body := r.body; body != nil {
		sent.Header.Set("Content-Type", "application/json")
		sent.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
		sent.Body, sent.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	} else if r.method == http.MethodGet && !r.isRepeatable {
		// net/http repeats a GET on its own, unless that has a body that it cannot rewind.
		sent.Body = io.NopCloser(strings.NewReader(""))
	}
	response, err := a.transport.RoundTrip(sent.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		return nil, nil, a.failure(ctx, err, isSent.Load())
	}
	body, err := readBody(response)
	if err != nil {
		return nil, nil, a.failure(ctx, err, true)
	}
	return response, body, nil
}

// failure gives a connection's error its code.
func (a *address) failure(ctx context.Context, err error, isSent bool) error {
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	switch code := detail(err).Code; {
	case !isSent && (code == "" || code == "timeout"):
		return fail("unreachable", "%s: %v", a.url, err)
	case code == "":
		return fail("connection_lost", "%s: %w", a.url, err)
	}
	return err
}

func readBody(response *http.Response) ([]byte, error) {
	defer response.Body.Close()
	if size := response.ContentLength; size > 0 && size <= 1<<20 && response.Body != http.NoBody {
		body := make([]byte, size)
		_, err := io.ReadFull(response.Body, body)
		return body, err
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, responseBytesMax+1))
	if len(body) > responseBytesMax {
		return nil, errTooLarge()
	}
	return body, err
}

func errTooLarge() error {
	return fail("bad_response", "a response is larger than %d bytes", responseBytesMax)
}
