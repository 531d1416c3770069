package deploy

import (
	"context"
	"os"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// fetchStallTimeout is how long a release waits for a download that stands still, before it takes its snapshots anyway.
const fetchStallTimeout = time.Minute

// fetchImages lets the hosts download the new images of running projects with volumes. The snapshots follow, so that a rollback
// with data discards no write from the time of the download. A failure is left to the rollout, which tries again and reports it.
func fetchImages(ctx context.Context, c *Change) {
	for _, st := range c.Steps {
		old := client.SpecsIn(c.registers.Get(st.Key))
		isNewImage := len(old) > 0 && old[0].ImageDigest != st.Spec.ImageDigest
		isFromRegistry := st.Spec.Runtime == workload.RuntimeOCI && !st.IsPushed
		if !isNewImage || !isFromRegistry || !st.Result.IsWrite() {
			continue
		}

		project := ProjectOf(st.Key, st.Spec.Project)
		writesData := func(w api.WorkloadStatus) bool {
			return ProjectOf(w.Key, w.Project) == project && w.VolumeGroup != "" && w.Serving > 0
		}
		if slices.ContainsFunc(c.Status.Workloads, writesData) {
			fetchImage(ctx, c, st)
		}
	}
}

// fetchImage downloads a step's image to the connected host, and to the other hosts of the context that run the workload.
func fetchImage(ctx context.Context, c *Change, st *plan.Step) {
	s := c.session
	_ = FetchImage(ctx, s.App, st.Spec, s.App.Runnerd)

	w := client.FindWorkload(c.Status, st.Key)
	if w == nil {
		return
	}
	for host := range s.Peers() {
		if slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Cell == host.Cell() }) {
			_ = FetchImage(ctx, s.App, st.Spec, host.Relay.Runnerd)
		}
	}
}

// runnerd sends a request to the runnerd of one host.
type runnerd func(context.Context, operator.Request, *os.File, func(operator.Reply)) error

// FetchImage has one host download a spec's image, and shows the progress.
func FetchImage(ctx context.Context, a *client.App, spec *workload.Spec, host runnerd) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stall := time.AfterFunc(fetchStallTimeout, cancel)
	defer stall.Stop()

	progress := a.NewProgress("fetching "+spec.Image, 0)
	defer progress.Clear()

	// Unlike a pull, this request is open to a deploy key.
	request := operator.Request{Operation: operator.OperationFiles, Reference: spec.Image + "@" + client.ImageDigest(spec)}
	return host(ctx, request, nil, func(r operator.Reply) {
		if r.Progress != nil {
			stall.Reset(fetchStallTimeout)
			progress.Show(uint64(r.Progress.Bytes), uint64(r.Progress.Total))
		}
	})
}
