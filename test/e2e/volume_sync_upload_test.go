package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

func (f *syncCounter) liveData() string {
	return filepath.Join(f.owner.Directory, "mountd/groups/db-0/live/data")
}

func (f *syncCounter) liveDevice() cluster.BlockDevice {
	f.t.Helper()
	device, err := cluster.BlockDeviceOf(f.liveData())
	f.must(err)
	return device
}

func (f *syncCounter) awaitDirtyLimit(device cluster.BlockDevice, isSet bool) {
	f.t.Helper()
	f.wait(fmt.Sprint("the dirty limit to be ", isSet), func(context.Context) error {
		ratio, err := os.ReadFile(filepath.Join(string(device), "bdi/max_ratio"))
		if err == nil && (strings.TrimSpace(string(ratio)) != "100") != isSet {
			err = fmt.Errorf("max_ratio is %s", ratio)
		}
		return err
	})
}

// commitBesideUpload returns the most bytes of an upload that were still unwritten when a commit began.
func (f *syncCounter) commitBesideUpload(mib int) (most int64) {
	device := f.liveDevice()
	before, err := device.Written()
	f.must(err)

	ended := make(chan error, 1)
	go func() {
		ended <- shellIn(f.liveData(), fmt.Sprintf("dd if=/dev/urandom of=upload bs=1M count=%d", mib))
	}()

	for len(ended) == 0 {
		time.Sleep(2 * time.Second) // lets the upload get ahead
		upload, err := os.Stat(filepath.Join(f.liveData(), "upload"))
		if err != nil {
			continue
		}

		written, err := device.Written()
		f.must(err)
		most = max(most, upload.Size()-(written-before))
		f.inVolume("echo row >>table; sync table")
	}

	f.must(<-ended)
	return most
}

func TestACommitWaitsForLittleOfAnUpload(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Exclusive) // not parallel: it compares two speeds
	if settings, _ := filepath.Glob("/sys/class/bdi/*/strict_limit"); len(settings) == 0 {
		t.Skip("needs Linux 6.2")
	}
	if !inPrivateMounts(t) {
		return
	}

	const limitMiB = 16
	f := deploySyncCounter(t, "replication sync; failover_after 1m; volume data /data size=512mb")
	setLimit := func(mib int) {
		for cell := range f.Cells {
			f.must(f.WriteHelperPolicy(cell, "mountd", fmt.Sprintf("%sdirty_limit %dmb\n", cluster.SyncPolicy, mib)))
		}
		f.awaitDirtyLimit(f.liveDevice(), mib > 0)
	}

	// The automatic limit begins at that size, and falls on so slow a link.
	f.awaitDirtyLimit(f.liveDevice(), true)
	f.limitUplink(f.owner, "100mbit")
	unwritten := f.commitBesideUpload(6*limitMiB) >> 20
	f.limitUplink(f.owner, "")

	// The kernel keeps the limit as a share of the available memory, so it is not exact.
	t.Logf("a commit has waited for at most %d MiB", unwritten)
	if unwritten > 2*limitMiB {
		t.Errorf("a commit has waited for %d MiB, with a limit of %d MiB", unwritten, limitMiB)
	}

	// A new mount gets the limit of the policy.
	setLimit(0)
	setLimit(limitMiB)
	f.run(f.owner, 0, "cells", "drain", f.owner.Name)
	f.served(f.Running(), "ok")
	device := f.liveDevice()
	f.awaitDirtyLimit(device, true)
	setLimit(0)

	// The next user of the loop device does not.
	setLimit(limitMiB)
	f.run(f.owner, 0, "delete", "db")
	f.awaitDirtyLimit(device, false)
}
