package instances

import (
	"io"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/internal/testenv"
)

func TestInterruptWithBlockedOutput(t *testing.T) {
	testenv.Full(t)
	_, write := io.Pipe()
	code := make(chan int, 1)
	a := &client.App{Errors: write, Abandon: func(status int) { code <- status }}
	x := &execution{app: a, name: "web/0"}
	begin := time.Now()
	x.forceExit(make(chan struct{}), exitLost)
	if status := <-code; status != exitLost || time.Since(begin) < abandonGrace {
		t.Errorf("status %d after %v", status, time.Since(begin))
	}

	ended := make(chan struct{})
	close(ended)
	x.forceExit(ended, exitLost)
	select {
	case <-code:
		t.Error("a finished command was abandoned")
	default:
	}
}
