package bpfd

import (
	"slices"
	"testing"
)

func TestASlowDiskDelaysNoConfiguration(t *testing.T) {
	var s saver
	var written []int
	began, release, finished := make(chan struct{}), make(chan struct{}), make(chan struct{})

	s.save(func() {
		close(began)
		<-release
		written = append(written, 1)
	})
	<-began
	s.save(func() { written = append(written, 2) })
	s.save(func() {
		written = append(written, 3)
		close(finished)
	})

	close(release)
	<-finished
	if !slices.Equal(written, []int{1, 3}) {
		t.Fatalf("the writes were %v, want the first and then the newest", written)
	}
}
