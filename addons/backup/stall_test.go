package backup

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func shortenIdleTimeout(t *testing.T) {
	testenv.Full(t)
	original := idleTimeout
	t.Cleanup(func() { idleTimeout = original })
	idleTimeout = 5 * time.Second
}

func TestResticEndsIfTheBucketNeverAnswers(t *testing.T) {
	shortenIdleTimeout(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts the connections
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	r := newRepository(t, "destination "+t.TempDir())
	r.policy.Destination = "s3:http://" + listener.Addr().String() + "/bucket"
	r.policy.S3KeyID, r.policy.S3Secret = "key", "secret"

	_, saveErr := r.save(t.Context(), "c", "file", nil, func(context.Context, io.Writer) error { return nil })
	for name, err := range map[string]error{"backup": saveErr, "dump": r.dump(t.Context(), "latest", "file", io.Discard), "check": r.check(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "no progress") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

type pausingWriter struct{ hasPaused bool }

func (w *pausingWriter) Write(p []byte) (int, error) {
	if !w.hasPaused {
		w.hasPaused = true
		time.Sleep(2 * idleTimeout)
	}
	return len(p), nil
}

func TestResticMayWaitForItsSourceAndItsReader(t *testing.T) {
	r := newRepository(t, "destination "+t.TempDir())
	shortenIdleTimeout(t)
	if err := r.create(t.Context()); err != nil {
		t.Fatal(err)
	}

	_, err := r.save(t.Context(), "c", api.BackupDefinitions, nil, func(_ context.Context, w io.Writer) error {
		_, err := io.WriteString(io.MultiWriter(w, &pausingWriter{}), strings.Repeat("x", 1<<20))
		return err
	})
	if err == nil {
		err = r.dump(t.Context(), "latest", api.BackupDefinitions, &pausingWriter{})
	}
	if err != nil {
		t.Error(err)
	}
}
