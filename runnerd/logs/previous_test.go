package logs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/shim"
)

func TestRetainedLogsGoByAgeAndForSpace(t *testing.T) {
	state, instance := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(instance, shim.FileLog), []byte("line\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for version := range uint64(3) {
		Retain(state, "spread.web", 1+version, "", instance)
	}

	for _, step := range []struct {
		age     time.Duration
		isTight bool
		want    int
	}{{time.Hour, false, 3}, {time.Hour, true, 1}, {RetentionDefault + time.Hour, false, 0}} {
		Prune(state, nil, time.Now().Add(step.age-RetentionDefault), func() bool { return step.isTight })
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

func TestARunningInstanceKeepsMoreThanTwoFiles(t *testing.T) {
	testenv.Full(t)
	const lineSize = 1 << 10
	const perFile = shim.LogFileMax / lineSize
	const lines = 4*perFile + 1

	var output bytes.Buffer
	padding := strings.Repeat(".", lineSize-7)
	for i := range lines {
		fmt.Fprintf(&output, "%06d%s\n", i, padding)
	}

	state, instance, began := t.TempDir(), t.TempDir(), time.Now().Add(-time.Second)
	if err := shim.Drain(instance, 0, &output); err != nil {
		t.Fatal(err)
	}

	expect := func(what string, options Options, want int, directories ...string) {
		t.Helper()
		var got []string
		for _, directory := range directories {
			c := kept(t, directory, options)
			got = append(got, c.lines...)
			if slices.Contains(c.times, 0) {
				t.Errorf("%s: a line has no time", what)
			}
		}
		if len(got) != want || !slices.IsSorted(got) || (want > 0 && got[0][:6] != fmt.Sprintf("%06d", lines-want)) {
			t.Fatalf("%s: got %d lines, want the last %d in order", what, len(got), want)
		}
	}

	Prune(state, []string{instance}, began, func() bool { return false })
	expect("since the start", Options{SinceUnixMilliseconds: began.UnixMilli()}, lines, instance)
	expect("since later", Options{SinceUnixMilliseconds: began.Add(time.Hour).UnixMilli()}, 0, instance)
	expect("the tail", Options{TailLines: 2*perFile + 9}, 2*perFile+9, instance)

	Prune(state, []string{instance}, began, func() bool { return len(shim.LogParts(instance)) > 2 })
	expect("on a tight disk", Options{}, lines-perFile, instance)

	newest, _ := strconv.ParseInt(filepath.Base(shim.LogParts(instance)[1]), 10, 64)
	Prune(state, []string{instance}, time.Unix(0, newest), func() bool { return false })
	expect("after the retention", Options{}, lines-2*perFile, instance)

	Retain(state, "spread.web", 1, "", instance)
	directories, _ := Previous(state, "spread.web", 0)
	expect("after its removal", Options{}, lines-2*perFile, directories...)
	expect("in the next instance", Options{Earlier: directories, TailLines: perFile + 9}, perFile+9, t.TempDir())
}

func TestALogEndsWithItsContainer(t *testing.T) {
	state, instance := t.TempDir(), t.TempDir()
	os.WriteFile(filepath.Join(instance, shim.FileLog), []byte("line\n"), 0o600)
	spec := &workload.Spec{DockerCompatible: true}
	retain := func(slot uint16) {
		Retain(state, "spread.web", spec.InstanceDigest(), ContainerOf(spec, slot), instance)
	}

	retain(0)
	spec.Recreation++
	retain(0)
	retain(1)
	spec.Generation++
	retain(0)

	all, _ := Previous(state, "spread.web", 0)
	if last := LastContainers(all); len(last) != 2 || !slices.Equal(last[ContainerOf(spec, 0)], []string{all[1], all[3]}) {
		t.Errorf("got %v", last)
	}
}
