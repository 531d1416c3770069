package relay

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// connect returns a client of the server. The cell prints a message of the day first.
func connect(t *testing.T, server *Server) *Client {
	near, far := net.Pipe()
	go func() {
		io.WriteString(far, "Welcome!\nno newline")
		server.Serve(t.Context(), far, far)
	}()

	c, err := NewClient(near)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestUploadReachesRunnerd(t *testing.T) {
	content := make([]byte, 2*windowSize+1)
	rand.Read(content)
	path := filepath.Join(t.TempDir(), "image.tar")
	os.WriteFile(path, content, 0o600)
	file, _ := os.Open(path)
	defer file.Close()

	server := &Server{UploadDirectory: t.TempDir()}
	server.Runnerd = func(_ context.Context, _ operator.Request, file *os.File, _ func(operator.Reply)) error {
		if file == nil {
			return nil
		}
		got, _ := io.ReadAll(file)
		return &operator.RefusedError{Text: fmt.Sprint("same: ", bytes.Equal(got, content)), Usage: true}
	}

	c := connect(t, server)
	load := operator.Request{Operation: operator.OperationLoad}
	err := c.Runnerd(t.Context(), load, file, func(operator.Reply) {})
	if refused, ok := errors.AsType[*operator.RefusedError](err); !ok || !refused.Usage || refused.Text != "same: true" {
		t.Errorf("got %v", err)
	}

	// A cell that cannot store the upload must say so, and not leave the client waiting.
	os.Remove(server.UploadDirectory)
	if err := c.Runnerd(t.Context(), load, file, func(operator.Reply) {}); !strings.Contains(fmt.Sprint(err), "store the upload") {
		t.Errorf("without a directory: %v", err)
	}
}

func TestStreamTimesOutAndClosesLikeASocket(t *testing.T) {
	daemon, socket := net.Pipe()
	c := connect(t, &Server{FindAPI: func() (api.Dialer, error) {
		return func() (net.Conn, error) { return socket, nil }, nil
	}})

	s, err := c.DialAPI()
	if err != nil {
		t.Fatal(err)
	}

	s.SetDeadline(time.Now())
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after the deadline: %v", err)
	}

	s.SetDeadline(time.Time{})
	go s.Close()
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
	if _, err := daemon.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the daemon read %v", err)
	}
}

func TestEarlyDialReportsARefusalAtItsFirstRead(t *testing.T) {
	c := connect(t, &Server{FindAPI: func() (api.Dialer, error) { return nil, errors.New("meshd is down") }})

	c.answered.Store(new(time.Now().Add(time.Hour)))
	s, err := c.DialAPI()
	if err != nil {
		t.Fatalf("it has waited for the answer: %v", err)
	}
	if _, err := s.Read(make([]byte, 1)); err == nil || err.Error() != "meshd is down" {
		t.Errorf("the first read: %v", err)
	}

	if _, err := c.DialAPI(); err == nil {
		t.Error("after a refusal, the caller is not told to try another host")
	}
}

func FuzzCellOutput(f *testing.F) {
	f.Add([]byte(greeting + "\n\x00\x00\x00\x02{}"))
	f.Add([]byte("motd\n" + greeting + "\n\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, text []byte) {
		input := bufio.NewReader(bytes.NewReader(text))
		var first, second reply
		if readGreeting(input) != nil || readMessage(input, &first) != nil {
			return
		}

		var encoded bytes.Buffer
		writeMessage(&encoded, first)
		if err := readMessage(&encoded, &second); err != nil || first != second {
			t.Errorf("%+v became %+v: %v", first, second, err)
		}
	})
}
