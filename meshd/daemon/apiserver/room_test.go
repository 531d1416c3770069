package apiserver

import (
	"sync"
	"sync/atomic"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// Concurrent clients cannot all take the last streaming slot.
// Covers: F136.
func TestLastStreamSlotIsGrantedOnce(t *testing.T) {
	testenv.Full(t)
	for range 20 {
		s := streamServer(t)
		var clients []*client
		for range api.ClientsMax {
			_, theirs := pairOf(t)
			c := newClient(s, theirs, unixsock.Credentials{}, levelWrite)
			if reason := s.add(c); reason != "" {
				t.Fatal(reason)
			}
			clients = append(clients, c)
		}

		var group sync.WaitGroup
		var taken atomic.Int32
		begin := make(chan struct{})
		for _, c := range clients {
			group.Go(func() {
				<-begin
				reason := c.registerStream(&sink{client: c, handle: 1, cell: 1})
				if reason == "" {
					taken.Add(1)
				}
			})
		}

		close(begin)
		group.Wait()
		s.Close()
		if taken.Load() != api.StreamingClientsMax {
			t.Fatalf("granted %d slots, but only %d exist", taken.Load(), api.StreamingClientsMax)
		}
	}
}
