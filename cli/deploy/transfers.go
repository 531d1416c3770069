package deploy

import (
	"context"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// stallAfter is how long a download stands still before a wait warns. Each replica adds a second, because cells publish
// the progress of a large workload more seldom.
const stallAfter = 20 * time.Second

// transfers follows the images and volumes that workloads wait for.
type transfers struct {
	*client.Progress
	meter   volumes.Meter
	fetches map[string]fetchMark // by workload
}

// fetchMark is the work that a fetch had done when it last advanced.
type fetchMark struct {
	work uint64
	time time.Time
}

func newTransfers(a *client.App, stallTimeout time.Duration) *transfers {
	return &transfers{Progress: a.NewProgress("", stallTimeout), fetches: map[string]fetchMark{}}
}

// follow shows the progress for the named workloads.
func (t *transfers) follow(ctx context.Context, s *client.Session, status *api.Status, pending []string) {
	isPending := func(key string) bool { return slices.Contains(pending, client.NameOf(key)) }

	var sum api.Fetch
	var fetching []string
	for _, now := range status.Workloads {
		if fetch := client.FetchOf(&now); isPending(now.Key) && fetch != (api.Fetch{}) {
			sum = api.Fetch{Bytes: sum.Bytes + fetch.Bytes, Total: sum.Total + fetch.Total}
			fetching = append(fetching, client.NameOf(now.Key))
			t.reportStall(s.App, &now, fetch)
		}
	}

	awaited := slices.DeleteFunc(slices.Clone(status.Volumes), func(v api.VolumeStatus) bool {
		isInPlace := v.Serving && v.MovingTo == ""
		return isInPlace || !slices.ContainsFunc(v.Workloads, isPending)
	})
	copied := t.meter.Read(ctx, s, status, awaited)

	// A fetch is not listed between two attempts, and neither its end nor its return is progress.
	work := copied
	for _, mark := range t.fetches {
		work += mark.work
	}
	t.Advance(work)

	// A volume whose owner is down waits for a failover, even if its other replicas grow meanwhile.
	copying := slices.DeleteFunc(awaited, hasLostOwner)
	switch {
	case len(fetching) > 0:
		t.Label = "fetching " + strings.Join(fetching, ", ")
		t.Show(sum.Bytes, sum.Total)
	case len(copying) > 0 && copied > 0:
		t.Label = "copying volumes"
		t.Show(copied, 0)
	default:
		t.Clear()
	}
}

// reportStall records the progress of a fetch, and warns once if its download has stopped advancing.
func (t *transfers) reportStall(a *client.App, w *api.WorkloadStatus, fetch api.Fetch) {
	mark, isKnown := t.fetches[w.Key]
	if !isKnown || mark.work != fetch.Work {
		t.fetches[w.Key] = fetchMark{fetch.Work, time.Now()}
		return
	}

	isDownloading := fetch.Bytes < fetch.Total
	if isDownloading && time.Since(mark.time) >= stallAfter+time.Duration(w.Replicas)*time.Second {
		a.TalkOnce("%s: the download of its image has stalled, and no new data arrives\n"+
			"  Check the registry and the host's network.",
			client.NameOf(w.Key))
	}
}

func hasLostOwner(v api.VolumeStatus) bool {
	return slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == v.Owner && !r.Reachable })
}
