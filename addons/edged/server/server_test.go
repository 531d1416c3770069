package server

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func start(t *testing.T, options Options, handler http.HandlerFunc) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := Start(listener, handler, options)
	t.Cleanup(func() { <-s.Stop(0) })
	return listener.Addr().String()
}

func send(t *testing.T, address, text string) net.Conn {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, text)
	return conn
}

// statuses waits for the server to close the connection and returns the status codes that it sent.
func statuses(t *testing.T, conn net.Conn) string {
	text, err := io.ReadAll(conn)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection stayed open")
	}
	return strings.ReplaceAll(strings.Join(regexp.MustCompile(`HTTP/1.1 \d+`).FindAllString(string(text), -1), ","), "HTTP/1.1 ", "")
}

func discard(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/ignore" {
		io.Copy(io.Discard, r.Body)
	}
	w.WriteHeader(http.StatusOK)
}

const (
	post      = "POST / HTTP/1.1\r\nHost: a\r\n"
	chunked   = "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
	ambiguous = post + "content-length: 5\r\n" + chunked
	final     = post + "Connection: close\r\n\r\n"
)

var framings = map[string]string{
	ambiguous + final: "400",
	post + "Transfer-Encoding: chunked\nContent-Length: 5\n\n0\r\n\r\n": "400",
	post + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab":           "400",
	post + "Content-Length: +1\r\n\r\na":                                "400",
	post + "Content-Length : 1\r\n\r\na":                                "400",
	post + "Content-Length:\r\n 1\r\n\r\na":                             "400",
	post + "Transfer-Encoding: gzip, chunked\r\n\r\n":                   "501",
	"POST / HTTP/1.0\r\nConnection: keep-alive\r\n" + chunked:           "400",
	post + "Content-Length: 5\r\n\r\na\n b\n" + final:                   "200,200",
	post + "Content-Length: 1\r\n\r\na" + ambiguous:                     "200,400",
	post + chunked + ambiguous:                                          "200",
}

func TestAmbiguousAndOversizedRequestsAreRejected(t *testing.T) {
	address := start(t, Options{MaxConnections: 64, ClientTimeout: time.Minute}, discard)
	for request, want := range framings {
		if got := statuses(t, send(t, address, request)); got != want {
			t.Errorf("%q: got %q, want %s", request, got, want)
		}
	}

	if got := statuses(t, send(t, address, post+"A: "+strings.Repeat("a", 40<<10)+"\r\n\r\n")); got != "431" {
		t.Errorf("oversized header: got %q", got)
	}
}

type readerConn struct {
	net.Conn
	source io.Reader
}

func (c readerConn) Read(p []byte) (int, error) { return c.source.Read(p) }

// FuzzFraming checks that framedConn agrees with net/http on where a request ends.
func FuzzFraming(f *testing.F) {
	for request := range framings {
		f.Add([]byte(request))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		source := bytes.NewReader(data)
		input := bufio.NewReader(source)
		r, err := http.ReadRequest(input)
		if err != nil || r.Method == "PRI" {
			return
		}
		if _, err := io.ReadAll(r.Body); err != nil {
			return
		}

		c := &framedConn{Conn: readerConn{source: bytes.NewReader(data[:len(data)-source.Len()-input.Buffered()])}}
		for err == nil {
			_, err = c.Read(make([]byte, 7))
		}

		if err == io.EOF && (c.opaque != (r.TransferEncoding != nil) || c.body != 0 || c.head.started || len(c.line) > 0) {
			t.Errorf("after one request: %+v", c)
		}
	})
}

func TestSlowSendersAreDisconnected(t *testing.T) {
	t.Parallel()
	options := Options{MaxConnections: 64, ClientTimeout: 500 * time.Millisecond}
	plain := start(t, options, discard)
	options.Certificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, nil }

	trickling := []net.Conn{
		send(t, plain, post+"A: "), send(t, plain, post+"Content-Length: 99999\r\n\r\n"),
		send(t, plain, "POST /ignore HTTP/1.1\r\nHost: a\r\nContent-Length: 99999\r\n\r\n"),
		send(t, start(t, options, discard), "\x16\x03\x01\x30\x00"),
	}

	for _, conn := range trickling {
		go func() {
			for err := error(nil); err == nil; time.Sleep(100 * time.Millisecond) {
				_, err = conn.Write([]byte("a"))
			}
		}()
	}

	for _, conn := range append(trickling, send(t, plain, ""), send(t, plain, "PRI * HTTP/2.0\r\n")) {
		statuses(t, conn)
	}
}

func TestStalledClientsReleaseTheirHandlers(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	released := make(chan string, 4)
	address := start(t, Options{MaxConnections: 64, ClientTimeout: 2 * time.Second}, func(w http.ResponseWriter, r *http.Request) {
		_, err := io.Copy(io.Discard, r.Body)
		for block := make([]byte, 32<<10); err == nil; {
			_, err = w.Write(block)
		}
		released <- r.Proto
	})

	send(t, address, final)
	transport := newTransport(true)
	transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
	silent, writer := io.Pipe()
	defer writer.Close()

	for _, body := range []io.Reader{nil, silent} {
		go (&http.Client{Transport: transport}).Post("http://"+address, "", body)
	}

	for range 3 {
		select {
		case <-released:
		case <-time.After(time.Minute):
			t.Fatal("a handler is still blocked")
		}
	}
}

func TestMemoryIsBoundedUnderAFlood(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}

	address, before := start(t, Options{MaxConnections: 16, ClientTimeout: time.Minute}, discard), heap()
	var last net.Conn
	for range 400 {
		last = send(t, address, post+"A: "+strings.Repeat("a", 30<<10))
	}

	statuses(t, last)
	if grown := heap() - before; grown > 4<<20 {
		t.Errorf("the heap grew by %d bytes", grown)
	}
}
