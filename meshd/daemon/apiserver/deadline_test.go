package apiserver

import (
	"bytes"
	"context"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// The write deadline of a large reply must not affect later replies.
// Covers: F136.
func TestWriteDeadlineIsPerReply(t *testing.T) {
	testenv.Full(t)
	const long = 400 << 10 // larger than the socket buffer
	path, _ := serve(t, func(o *Options) {
		o.requestTimeout = time.Second
		o.Handle = func(_ context.Context, r Request) Response {
			if r.Code == api.CodeStatus {
				return Response{Payload: bytes.Repeat([]byte("x"), long)}
			}
			return Response{Payload: r.Payload}
		}
	})

	client := dial(t, path)
	if reply, err := client.Do(api.CodeStatus, nil); err != nil || len(reply) != long {
		t.Fatalf("the long reply: %d bytes, %v", len(reply), err)
	}

	time.Sleep(1100 * time.Millisecond) // its deadline passes
	if reply, err := client.Do(api.CodeGet, []byte("key")); err != nil || string(reply) != "key" {
		t.Fatalf("the next reply: %q, %v", reply, err)
	}
}
