package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os/exec"
	"slices"
	"time"

	"colloid.net/test/cluster"
)

const (
	rateWindow = 5 * time.Second
	// sickTime is how long the rate is watched. A follower that falls behind may do harm only once the log has wrapped.
	sickTime = 100 * time.Second
)

// commitRate returns the counter's commits per second in one window, on whichever cell serves it.
func (b *bench) commitRate() float64 {
	ctx, cancel := context.WithTimeout(b.ctx, rateWindow)
	defer cancel()

	commits := 0
	for ctx.Err() == nil {
		_, err := b.owner.Count(ctx, http.MethodPost, port)
		if err == nil {
			commits++
		} else if ctx.Err() == nil {
			b.owner = b.Cells[(slices.Index(b.Cells, b.owner)+1)%len(b.Cells)]
			time.Sleep(10 * time.Millisecond)
		}
	}

	check(b.ctx.Err())
	return float64(commits) / rateWindow.Seconds()
}

// measureRecovery reports for how long after a fault the commits were still below half their earlier rate.
func (b *bench) measureRecovery(name string, fault func()) {
	before := (b.commitRate() + b.commitRate()) / 2
	fault()

	var rates []float64
	var recovered time.Duration
	for began := time.Now(); time.Since(began) < sickTime; {
		rate := b.commitRate()
		rates = append(rates, rate)
		if rate < before/2 {
			recovered = time.Since(began)
		}
	}

	log.Printf("%s: %.0f commits per second, and then %.0f", name, before, rates)
	report(name+"_half_rate_s", recovered.Seconds())
}

// syncSlowOwner makes each flush of the owner's disk take three seconds.
func (b *bench) syncSlowOwner() {
	disks := map[*cluster.Cell]*cluster.DiskFaults{}
	for _, cell := range b.Cells {
		disks[cell] = must(cell.MountFaultyDisk("blockd/groups"))
	}

	b.syncData()
	slow := disks[b.owner]
	defer slow.DelayFlushes(0)
	b.measureRecovery("sync_slow_owner", func() { slow.DelayFlushes(3 * time.Second) })
}

// syncSlowLink limits the link to one follower to 20 Mbit/s, while a bulk writer needs about three times as much.
func (b *bench) syncSlowLink() {
	writer := exec.CommandContext(b.ctx, "sh", "-c",
		`while sleep 1; do dd if=/dev/urandom of="$0/bulk" bs=1M count=8 conv=notrunc,fsync status=none; done`, b.syncData())
	check(writer.Start())
	defer func() {
		_ = writer.Process.Kill() // the loop never ends by itself
		_ = writer.Wait()
	}()

	shape := fmt.Sprintf(`tc qdisc replace dev mesh0 root handle 1: htb
		tc class add dev mesh0 parent 1: classid 1:2 htb rate 20mbit
		tc qdisc add dev mesh0 parent 1:2 tbf rate 20mbit burst 64kb latency 100ms
		tc filter add dev mesh0 parent 1: protocol ip u32 match ip dst %s flowid 1:2`, b.others()[0].Address)
	b.measureRecovery("sync_slow_link", func() { check(b.owner.Do(exec.Command("sh", "-ec", shape).Run)) })
}
