package server

import (
	"crypto/rand"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func sendFrom(t *testing.T, host byte, address, text string) net.Conn {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}
	conn, err := dialer.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, text)
	return conn
}

func TestIdleConnectionsDoNotLockOthersOut(t *testing.T) {
	address := start(t, Options{MaxConnections: 16, ClientTimeout: time.Minute}, discard)
	earlier := sendFrom(t, 20, address, post)
	for n := range byte(64) {
		sendFrom(t, 2+n%4, address, "")
	}

	if got := statuses(t, sendFrom(t, 21, address, final)); got != "200" {
		t.Errorf("a newcomer got %q", got)
	}

	io.WriteString(earlier, "Connection: close\r\n\r\n")
	if got := statuses(t, earlier); got != "200" {
		t.Errorf("an earlier client got %q", got)
	}
}

func TestOpenStreamsDoNotLockOthersOut(t *testing.T) {
	const limit = 8
	ended := make(chan bool, limit)
	address := start(t, Options{MaxConnections: limit, ClientTimeout: time.Hour}, func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 {
			io.Copy(w, rand.Reader)
			ended <- true
		}
	})

	client := http.Client{Transport: newTransport(true)}
	for range limit {
		response, err := client.Get("http://" + address)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
	}

	if got := statuses(t, sendFrom(t, 2, address, final)); got != "200" {
		t.Fatalf("a newcomer got %q", got)
	}
	<-ended
}

func newTransport(http2 bool) *http.Transport {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	return transport
}

// The client reads 480 kB per timeout, which is 16 kB/s at the default. Like a rate limiter, it reads in bursts.
func TestSlowDownloadCompletes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const size, timeout = 40 << 20, time.Second
	address := start(t, Options{MaxConnections: 8, ClientTimeout: timeout}, func(w http.ResponseWriter, _ *http.Request) {
		io.CopyN(w, rand.Reader, size)
	})

	for _, http2 := range []bool{false, true} {
		response, err := (&http.Client{Transport: newTransport(http2)}).Get("http://" + address)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()

		burst, _ := io.CopyN(io.Discard, response.Body, 2*480_000)
		time.Sleep(2 * timeout)
		rest, err := io.Copy(io.Discard, response.Body)
		if burst+rest != size {
			t.Errorf("%s: cut off after %d bytes: %v", response.Proto, burst+rest, err)
		}
	}
}
