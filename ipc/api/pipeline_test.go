package api

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"testing"
)

func TestDoAllSendsCommandsBeforeTheirReplies(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	// The daemon answers only whole batches, echoes each key but the fourth, and leaves before the third batch.
	depth := pipelineDepth(CodeGet)
	go func() {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		defer connection.Close()

		input := bufio.NewReader(connection)
		for range 2 {
			var replies []byte
			for range depth {
				_, key, _ := ReadFrame(input, RequestMax, nil) // the client's results show a failure
				if string(key) == "3" {
					replies = AppendFrame(replies, byte(NotFound), nil)
				} else {
					replies = AppendFrame(AppendFrame(replies, byte(OK), key), byte(OK), nil)
				}
			}
			_, _ = connection.Write(replies)
		}
		_, _, _ = ReadFrame(input, RequestMax, nil)
	}()

	client, err := Dial(path)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	var keys [][]byte
	for i := range 2*depth + 1 {
		keys = append(keys, fmt.Append(nil, i))
	}

	for i, reply := range client.DoAll(CodeGet, keys) {
		isRight := reply.Err == nil && string(reply.Payload) == string(keys[i])
		switch i {
		case 3:
			isRight = errors.Is(reply.Err, ErrNotFound)
		case 2 * depth:
			isRight = reply.Err != nil && errors.Is(reply.Err, client.Err())
		}
		if !isRight {
			t.Errorf("reply %d is %q, %v", i, reply.Payload, reply.Err)
		}
	}
}
