package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// TestBenchmarkReleases prints the times of the commands that Docker lacks, on one host, with little data and with 1 GiB.
func TestBenchmarkReleases(t *testing.T) {
	testenv.Suite(t, "bench-releases")
	if !inPrivateMounts(t) {
		return
	}

	options := cluster.Options{Helpers: []string{"consoled"}, PolicyLines: "exec *\n"}
	options.AllowSyncVolumes()
	for _, mib := range []int{1, 1024} {
		t.Run(fmt.Sprint(mib, " MiB"), func(t *testing.T) { startUpdatedShop(t, options).timeUpdateAndRollback(mib) })
	}

	s := startUpdatedShop(t, options)
	tab := startBrowser(t)
	s.timeFirstView(tab, 1)

	const projects = 100
	var others strings.Builder
	for n := range projects - 1 { // their names keep the shop on the first page
		fmt.Fprintf(&others, "spread site%d-web { image %s; project site%[1]d }\n", n, s.in("idle:1"))
	}
	s.run(s.cell, 0, "apply", "--wait", "-f", s.file(others.String()))
	s.timeFirstView(tab, projects)
}

func (s updatedShop) timeUpdateAndRollback(mib int) {
	timed := func(name string, work func()) {
		began := time.Now()
		work()
		fmt.Printf("BENCH %s_%d_mib_s %.2f\n", name, mib, time.Since(began).Seconds())
	}

	s.run(s.cell, 0, "exec", "shop-app", "dd", "if=/dev/urandom", "of=/data/large", "bs=1M", fmt.Sprint("count=", mib), "conv=fsync")
	s.release(shopVersion{name: "next"})
	timed("update_check", func() { s.update(0, "shop", "--dry-run") })
	timed("update", func() { s.updateShop(0, "updated", "") })
	s.expect("/", "next")

	s.must("/order/late")
	timed("rollback_with_data", func() {
		s.run(s.cell, 0, "rollback", "shop", "1", "--with-data", "--yes")
		s.expect("/orders", "first")
	})
	s.expect("/", "first")
}

// timeFirstView prints the time from the start of `colloid console` until an open browser shows the projects.
func (s updatedShop) timeFirstView(tab *browser, projects int) {
	began := time.Now()
	url, err := s.cell.Serve("console")
	s.check(err)

	tab.do(chromedp.Navigate(url))
	tab.shows("main", "shop")
	fmt.Printf("BENCH console_first_view_%d_projects_s %.2f\n", projects, time.Since(began).Seconds())
}
