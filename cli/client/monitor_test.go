package client

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client/relay"
)

// ssh gives up only after 25 s, when a failover is long over.
func TestViewerLeavesASilentHostBeforeItsFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() {
			io.WriteString(far, "colloid-relay 1\n")
			io.Copy(io.Discard, far)
		}()

		connection, err := relay.NewClient(near)
		if err != nil {
			t.Fatal(err)
		}
		defer connection.Close()

		l := &link{relay: connection}
		go l.monitor()
		time.Sleep(10 * time.Second)
		if !l.isSilent.Load() {
			t.Error("the link is still in use")
		}
	})
}
