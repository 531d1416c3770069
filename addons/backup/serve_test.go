package backup

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestRequestedBackupReportsItsBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unit{repository: &repository{}, requests: make(chan order)}
		u.repository.saved.Store(1000)
		go func() {
			requested := <-u.requests
			u.repository.saved.Add(7)
			time.Sleep(time.Minute)
			requested.done <- result{}
		}()

		var progress strings.Builder
		if _, err := u.request(t.Context(), nil, &progress); err != nil || progress.String() != "7\n" {
			t.Errorf("got %q, %v", progress.String(), err)
		}
	})
}
