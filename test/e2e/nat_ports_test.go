package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// Two cells that use the same port behind one Linux NAT are each observed at two external ports. They must still be
// classified as punched. This is a soak test, because the simulator covers the case.
// Covers: F32, F35.
func TestTwoCellsShareOneNATPort(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	testenv.Full(t)
	// Not parallel: it sets a variable for the daemons.
	t.Setenv("COLLOID_DEBUG", "1")
	f := startWith(t, cluster.Options{Apart: true, Routers: []cluster.Router{cluster.NoRouter, cluster.NoRouter, cluster.NoRouter,
		cluster.Symmetric, cluster.PortRestricted, cluster.NoHairpin, cluster.NoHairpin}})

	for i, target := range []int{1: 0, 2: 0, 3: 0, 4: 2, 5: 0, 6: 1} {
		if i > 0 {
			f.run(f.Cells[i], 0, "connect", f.Cells[target].Endpoint())
		}
	}

	begin := time.Now()
	var seen matrix
	err := cluster.WaitFor(t.Context(), 180*time.Second, "every pair to be as theory has it", func(ctx context.Context) error {
		now, err := f.matrix(ctx)
		if now.table != "" {
			seen = now
		}
		return err
	})

	t.Logf("%v after all cells joined\n%s%v", time.Since(begin).Round(time.Millisecond), seen.table, seen.again)
	f.history(seen)
	if err != nil {
		t.Fatal(err)
	}

	changes := func() (count int) {
		for _, cell := range f.Cells[5:] {
			count += strings.Count(cell.LogTail(8<<20), `DEBUG msg="global IPv4: `)
		}
		return count
	}

	before := changes()
	time.Sleep(20 * time.Second)
	if after := changes(); after != before {
		t.Errorf("reachability changed %d times", after-before)
	}

	for _, cell := range f.Cells[5:] {
		answer, err := f.netcheck(t.Context(), cell)
		if err != nil || answer.Network.Reach != "punched" {
			t.Errorf("%s: %v %+v", cell.Name, err, answer.Network)
		}
		t.Logf("%s: %+v", cell.Name, answer.Network.Candidates)
	}
}
