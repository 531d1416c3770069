package logs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"colloid.net/ipc/attach"
	"colloid.net/runnerd/shim"
)

func TestRetainedLogsGoByAgeAndForSpace(t *testing.T) {
	state, instance := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(instance, shim.FileLog), []byte("line\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for version := range uint64(3) {
		Retain(state, "spread.web", 1+version, instance)
	}

	for _, step := range []struct {
		age     time.Duration
		isTight bool
		want    int
	}{{time.Hour, false, 3}, {time.Hour, true, 1}, {RetentionDefault + time.Hour, false, 0}} {
		Prune(state, time.Now().Add(step.age-RetentionDefault), func() bool { return step.isTight })
		all, _ := Previous(state, "spread.web", 0)
		last, _ := Previous(state, "spread.web", 3)
		if len(all) != step.want || len(last) != min(1, step.want) {
			t.Errorf("%+v leaves %v", step, all)
		}
	}
}

func TestSamplesAreKeptForADay(t *testing.T) {
	state, now := t.TempDir(), time.Now()
	for _, hours := range []time.Duration{26, 23, 2, 0} {
		AppendSample(state, attach.Usage{UnixMilliseconds: now.Add(-hours * time.Hour).UnixMilli(), Instances: make([]attach.InstanceUsage, 1)})
	}

	for _, want := range []int{3, 1} {
		PruneSamples(state, now, func() bool { return want == 1 })
		got := 0
		err := CopySamples(state, func(sample []byte) error {
			got++
			_, err := attach.ParseUsage(sample)
			return err
		})
		if err != nil || got != want {
			t.Errorf("%d samples, want %d: %v", got, want, err)
		}
	}
}
