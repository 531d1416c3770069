package daemon

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
)

// HELLO is served from the cache unless the reactor is stalled.
func TestHelloCache(t *testing.T) {
	r := startDaemon(t, "epoll")
	c, err := api.Dial(r.options.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	hello := func() (reply api.HelloReply, err error) {
		err = c.DoJSON(api.CodeHello, []byte{0, api.ProtocolVersion}, &reply)
		return reply, err
	}
	if reply, err := hello(); err != nil || reply.State != "active" || reply.Cell == "" {
		t.Fatalf("%+v, %v", reply, err)
	}

	for _, text := range []string{"no answer from seed", ""} {
		set := make(chan struct{})
		r.daemon.inbox.post(func() { r.daemon.cell.SetJoining(text, ""); close(set) })
		<-set
		for limit := time.Now().Add(5 * time.Second); ; {
			reply, err := hello()
			if err == nil && reply.Joining == text {
				break
			}
			if err != nil || time.Now().After(limit) {
				t.Fatalf("%+v, %v", reply, err)
			}
		}
	}

	release, entered := make(chan struct{}), make(chan struct{})
	r.daemon.inbox.post(func() { close(entered); <-release })
	<-entered
	r.daemon.helloCache.due.Store(int64(r.daemon.reactor.Now()))
	if _, err := hello(); err != nil {
		t.Fatal(err)
	}

	r.daemon.helloCache.due.Store(int64(r.daemon.reactor.Now().Add(-2 * helloCacheGrace)))
	answered := make(chan error, 1)
	go func() { _, err := hello(); answered <- err }()
	select {
	case err := <-answered:
		t.Errorf("HELLO was answered while the reactor was hung: %v", err)
	case <-time.After(50 * time.Millisecond):
	}

	close(release)
	if err := <-answered; err != nil {
		t.Error(err)
	}
}
