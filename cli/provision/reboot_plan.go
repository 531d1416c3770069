package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// resumeWindow is how long a reboot counts as done for a repeated command. Next month's patches must not skip a host.
const resumeWindow = 24 * time.Hour

// survey logs in to the context's hosts, and queues the named ones or else all.
func (r *reboot) survey(ctx context.Context, names []string) error {
	named, err := r.selectHosts(names)
	if err != nil {
		return err
	}

	var problems []string
	for _, destination := range slices.Clone(r.target.Cells) {
		isNamed := slices.ContainsFunc(named, func(d ssh.Destination) bool { return isSameHost(d, destination) })
		h, err := r.surveyOne(ctx, destination)
		switch {
		case err != nil && isNamed:
			problems = append(problems, err.Error())
		case err != nil:
			r.app.Talk("warning: %v", err)
		case isNamed:
			r.queue = append(r.queue, h)
			fallthrough
		default:
			r.hosts = append(r.hosts, h)
		}
	}
	if len(problems) > 0 {
		return cmp.Or(ctx.Err(), unchanged(problems...))
	}

	slices.SortFunc(r.queue, compareTurns)
	return nil
}

func compareTurns(a, b *rebootHost) int {
	return cmp.Or(a.turn()-b.turn(), a.instances()-b.instances(), strings.Compare(a.destination.Host, b.destination.Host))
}

// turn puts the host first that an earlier run has left drained, and then those that it has finished.
func (h *rebootHost) turn() int {
	switch {
	case h.progress.Drained:
		return 0
	case h.isBack:
		return 1
	}
	return 2
}

// instances counts what a drain of the host would move. The busiest host goes last, so that its services move only once.
func (h *rebootHost) instances() (count int) {
	for _, w := range h.status.Workloads {
		here, _ := countInstances(w, h.cell)
		count += here
	}
	return count
}

func (r *reboot) selectHosts(names []string) (named []ssh.Destination, err error) {
	if _, err := selectedContext(r.app); err != nil {
		return nil, err
	}
	r.target, err = selectedCluster(r.app)
	if err != nil {
		return nil, err
	}

	if len(names) == 0 {
		warnOfUnlisted(r.app, r.target)
		return slices.Clone(r.target.Cells), nil
	}

	named, err = client.Destinations(names)
	for i, name := range named {
		if slices.ContainsFunc(r.target.Cells, func(d ssh.Destination) bool { return isSameHost(d, name) }) {
			continue
		}

		index := r.indexOfHostname(name.Host)
		if index < 0 {
			return nil, exit.Errorf(exit.Usage, "context %s has no host %s\n  List the contexts and their hosts with `colloid context ls`.", r.target.Name, name)
		}
		named[i] = r.target.Cells[index]
	}
	return named, err
}

// indexOfHostname returns the place among the context's hosts of the name that `colloid cells` shows, or -1. The context may know
// that host by its address, as after `colloid init localhost`.
func (r *reboot) indexOfHostname(name string) int {
	index := -1
	_ = r.app.With(func(s *client.Session) error { // without an answer, the name is unknown
		status, err := s.Status()
		if err != nil {
			return err
		}

		cell, err := client.FindCell(status.Cells, name)
		if err == nil && cell.Hostname == name {
			index = slices.IndexFunc(r.target.Cells, func(d ssh.Destination) bool { return r.target.IDs[d] == cell.ID })
		}
		return err
	})
	return index
}

func (r *reboot) surveyOne(ctx context.Context, destination ssh.Destination) (*rebootHost, error) {
	h := &rebootHost{plannedHost: surveyHost(ctx, r.app, destination)}
	if h.err != nil {
		return nil, h.err
	}
	if h.status == nil {
		return nil, fmt.Errorf("%s: Colloid is not running\n  Read the log with `journalctl -u 'colloid-*'` on the host.", destination)
	}

	// A host that named another's cell would get that cell drained.
	own := h.status.Cell
	h.cell = cmp.Or(r.target.IDs[destination], own.ID)
	isTaken := slices.ContainsFunc(r.hosts, func(other *rebootHost) bool { return other.cell == h.cell })
	isRecorded := r.target.IDs[destination] != ""
	isExpected := own.ID == h.cell && own.Cluster == cmp.Or(r.target.Cluster, own.Cluster)
	if !isExpected || (isTaken && !isRecorded) {
		return nil, fmt.Errorf("%s: the host's identity does not match this context\n"+
			"  Correct it with `colloid context set`.", destination)
	}

	contexts, err := r.app.Contexts()
	if err != nil {
		return nil, err
	}
	h.progress = contexts.Reboots[h.cell]
	h.progress.Drained = h.progress.Drained && cellOf(h.status, h.cell).Drained
	if time.Since(h.progress.Requested) > resumeWindow || h.progress.Command != r.command {
		return h, nil
	}

	current, err := h.bootID(ctx)
	h.isBack = current != h.progress.BootID
	return h, err
}

// plan prints the steps, and returns the interruptions that the operator has to accept.
func (r *reboot) plan() (risks []string, err error) {
	// After an interrupted reboot, the first step is to wait for the same conditions.
	for _, h := range r.hosts {
		if err := cmp.Or(r.checkCells(h, h.status), checkReplicated(h.status), checkRecords(h.status)); err != nil && !r.queue[0].isBack {
			return nil, unchanged("cannot reboot safely: "+err.Error(), "  Repair the problem or wait until it clears, "+
				"and repeat the command.")
		}
	}

	err = r.app.With(func(s *client.Session) error {
		for i, h := range r.queue {
			r.app.Data("%s: %s", h.destination, strings.Join(r.steps(h), ", "))
			if h.isBack {
				continue
			}

			reopened := leftDrained(r.queue[:i])
			staying, interruptions, err := findStaying(s, h.status, h.cell, reopened)
			if err != nil {
				return err
			}

			// The alarms do not count the capacity of a drained host. If even that is too little, the drain fails.
			if names := findCrowdedOut(h.status, h.cell, staying); len(names) > 0 && len(reopened) == 0 {
				return unchanged(fmt.Sprintf("cannot drain %s: the other hosts lack the capacity for all its workloads, such as %s",
					h.destination, strings.Join(names, ", ")), "  Add a host, stop some services, or lower their reservations of memory and CPU.")
			}

			h.staying = staying
			for _, text := range interruptions {
				risks = append(risks, fmt.Sprintf("while %s reboots, %s", h.destination, text))
			}
		}
		return nil
	})
	return risks, err
}

// leftDrained returns the cells that an earlier run has drained. This one uncordons each of them at the end of its turn.
func leftDrained(hosts []*rebootHost) (cells []string) {
	for _, h := range hosts {
		if h.progress.Drained {
			cells = append(cells, h.cell)
		}
	}
	return cells
}

func (r *reboot) steps(h *rebootHost) []string {
	if h.isBack {
		return []string{"already rebooted at " + h.progress.Requested.Format(time.DateTime)}
	}

	steps := []string{"drain"}
	if r.command != "" {
		steps = append(steps, "run the command")
	}
	if lifetime := r.recordLifetime(h); lifetime > 0 {
		steps = append(steps, fmt.Sprintf("wait %v for DNS", lifetime))
	}

	if cellOf(h.status, h.cell).Drained && !h.progress.Drained {
		return append(steps, "reboot", "leave it drained")
	}
	return append(steps, "reboot", "uncordon")
}

func cellOf(status *api.Status, id string) api.CellInfo {
	if i := slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == id }); i >= 0 {
		return status.Cells[i]
	}
	return api.CellInfo{ID: id, State: api.MemberGone}
}

// findStaying returns the workloads and volumes that a drain of a cell cannot wait for, and the interruptions that follow.
// The reopened cells are drained now, and will take work again before that drain.
func findStaying(s *client.Session, status *api.Status, cell string, reopened []string) (staying, interruptions []string, err error) {
	couldTake := func(c api.RankedCell) bool {
		fitsLater := c.Closed && slices.Contains(reopened, c.Cell)
		return c.Cell != cell && (c.Fits || fitsLater)
	}

	for _, w := range status.Workloads {
		if here, _ := countInstances(w, cell); here == 0 {
			continue
		}

		var e api.Explanation
		if err := s.CallOptional(api.CodeExplain, []byte(w.Key), &e); err != nil {
			return nil, nil, s.Explain("explain "+client.NameOf(w.Key), err)
		}
		if !slices.ContainsFunc(e.Ranking, couldTake) {
			staying = append(staying, w.Key)
		}
	}

	staying, interruptions = withVolumes(status, cell, staying, reopened)
	return staying, interruptions, nil
}

// findCrowdedOut returns the names of a cell's workloads that fit on another cell by themselves, but not beside the rest.
func findCrowdedOut(status *api.Status, cell string, staying []string) (names []string) {
	for _, w := range status.Workloads {
		findsNoHost := slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool {
			return a.Code == api.AlarmWorkloadNoFailover && a.Workload == w.Key
		})
		here, _ := countInstances(w, cell)
		if findsNoHost && here > 0 && !slices.Contains(staying, w.Key) {
			names = append(names, client.NameOf(w.Key))
		}
	}
	return names
}

// countInstances counts a workload's instances that have not exited for good, on a cell and on all others.
func countInstances(w api.WorkloadStatus, cell string) (here, elsewhere int) {
	for _, i := range w.Instances {
		switch {
		case i.ExitCode != nil:
		case i.Cell == cell:
			here++
		default:
			elsewhere++
		}
	}
	return here, elsewhere
}

// withVolumes completes the result of findStaying, given the keys of the workloads that fit on no other cell.
func withVolumes(status *api.Status, cell string, pinned, reopened []string) (staying, interruptions []string) {
	staying = slices.Clone(pinned)
	for _, v := range status.Volumes {
		couldOwn := func(c api.CellInfo) bool {
			isAllowed := v.Replication != api.ReplicationSync || slices.Contains(status.SyncCells, c.ID)
			takesWork := c.State == api.MemberAlive && (!c.Drained || slices.Contains(reopened, c.ID))
			return c.ID != cell && takesWork && isAllowed
		}
		hasPinnedUser := slices.ContainsFunc(v.Workloads, func(key string) bool { return slices.Contains(pinned, key) })
		canMove := !hasPinnedUser && slices.ContainsFunc(status.Cells, couldOwn)

		if v.Owner == cell && !canMove {
			staying = append(append(staying, v.Name), v.Workloads...)
		} else if v.Owner == cell && isStranded(status, v) {
			staying = append(staying, v.Name)
		} else if losesMajority(v, cell) {
			staying = append(staying, v.Name)
			interruptions = append(interruptions, "volume "+v.Name+" has no majority, so its workloads can pause")
		}
	}

	for _, w := range status.Workloads {
		here, elsewhere := countInstances(w, cell)
		switch {
		case here == 0 || !slices.Contains(staying, w.Key):
		case elsewhere == 0:
			interruptions = append(interruptions, client.NameOf(w.Key)+" is down, because it cannot move to another host")
		case w.VolumeGroup != "":
			interruptions = append(interruptions, "a replica of "+client.NameOf(w.Key)+" is down, because it cannot move to another host")
		}
	}
	return staying, interruptions
}

// isStranded reports whether nothing runs on a volume, and one of its workloads fits on no host. A drain may then find no new
// owner, and a reboot interrupts nothing.
func isStranded(status *api.Status, v api.VolumeStatus) (fitsNowhere bool) {
	for _, w := range status.Workloads {
		if !slices.Contains(v.Workloads, w.Key) {
			continue
		}
		if here, _ := countInstances(w, v.Owner); here > 0 {
			return false
		}
		fitsNowhere = fitsNowhere || w.State == api.WorkloadUnsatisfied
	}

	return fitsNowhere
}

// losesMajority reports whether a volume needs a cell even after another has become its owner. A single vote moves with the owner,
// and three or more can spare one. So can two replicas of a synchronous volume, whose casting vote moves with the owner too.
func losesMajority(v api.VolumeStatus, cell string) bool {
	var voters []string
	for _, replica := range v.Replicas {
		if v.Replication != api.ReplicationSync && v.Failover == "quorum" && replica.Member {
			voters = append(voters, replica.Cell)
		}
	}
	return len(voters) == 2 && slices.Contains(voters, cell)
}

// recordLifetime returns how long clients may go on using a host's address after its drain has withdrawn it from DNS. It is 0 if
// Colloid manages no such records.
func (r *reboot) recordLifetime(h *rebootHost) (longest time.Duration) {
	edges := edgesOf(h.status)
	if len(edges) < 2 || !slices.ContainsFunc(edges, func(e api.Edge) bool { return e.Cell == h.cell }) {
		return 0 // the records of the only edge stay
	}

	// Any edge may write the records.
	for _, writer := range r.hosts {
		f := writer.policyFile("edged")
		if policy, err := edge.Parse(f.name, []byte(f.text)); err == nil && policy.DNS.Provider != "" {
			longest = max(longest, withdrawalTime+policy.DNS.Delay+policy.DNS.TTL)
		}
	}
	return longest
}

// withdrawalTime lets an edge learn of a drain and call the DNS provider.
const withdrawalTime = 10 * time.Second

func edgesOf(status *api.Status) []api.Edge { return cmp.Or(status.Ingress, new(api.Ingress)).Edges }

// checkCells requires that a host's daemons answer, and that it reaches all other hosts.
func (r *reboot) checkCells(witness *rebootHost, now *api.Status) error {
	if err := checkDaemons(now); err != nil {
		return fmt.Errorf("%s: %w", witness.destination, err)
	}

	for _, h := range r.hosts {
		if cell := cellOf(now, h.cell); cell.State != api.MemberAlive || cell.Unreached {
			return fmt.Errorf("the cell of %s is %s", h.destination, client.MemberStateOf(&cell))
		}
	}
	return nil
}

// checkRecovered requires that the cluster is as healthy as before the first reboot.
func (r *reboot) checkRecovered(witness *rebootHost, now *api.Status) error {
	var excused []string
	for _, h := range r.queue {
		cell := cellOf(now, h.cell)
		if cell.Drained { // by the operator, so nothing starts there again
			excused = append(excused, h.staying...)
		} else if cell.HeldSeconds > 0 {
			return fmt.Errorf("%s gets work again in %d s", h.destination, cell.HeldSeconds)
		}
	}

	for _, before := range edgesOf(witness.status) {
		isServing := func(e api.Edge) bool { return e.Cell == before.Cell && e.Healthy() && !e.Unstable }
		if before.Healthy() && !slices.ContainsFunc(edgesOf(now), isServing) {
			return fmt.Errorf("the edge of %s is not back yet", client.HostOf(now, before.Cell))
		}
	}

	return cmp.Or(r.checkCells(witness, now), checkReplicated(now), checkServing(now, witness.status, excused))
}

// checkServing requires that each service has as many ready replicas as before. One that was already broken must not keep the
// hosts from being patched.
func checkServing(now, before *api.Status, excused []string) error {
	for _, w := range now.Workloads {
		old := client.FindWorkload(before, w.Key)
		mayExit := strings.HasPrefix(w.Key, string(workload.KindJob)+".") || w.State == api.WorkloadEnded
		if old == nil || mayExit || slices.Contains(excused, w.Key) {
			continue
		}

		if wanted := min(w.Replicas, old.Serving); w.Serving < wanted {
			return fmt.Errorf("%s has %d of %d replicas ready", client.NameOf(w.Key), w.Serving, wanted)
		}
	}
	return nil
}

// checkRecords fails if a drained host may still be in DNS.
func checkRecords(status *api.Status) error {
	edges := edgesOf(status)
	if i := slices.IndexFunc(edges, func(e api.Edge) bool { return e.OnlyRecords }); i >= 0 && len(edges) > 1 {
		return fmt.Errorf("the DNS records cannot be updated: %s", edges[i].Problem)
	}
	return nil
}

var errNotReplicated = errors.New("is not fully replicated")

func checkReplicated(status *api.Status) error {
	for _, v := range status.Volumes {
		if !isReplicated(v) {
			return fmt.Errorf("volume %s (%s) %w", v.Name, v.State, errNotReplicated)
		}
	}
	return nil
}

// isReplicated also looks at the replicas, because the state of a stopped or unused volume does not depend on them.
func isReplicated(v api.VolumeStatus) bool {
	// No host has created the volume, for instance because its workload fits nowhere. A reboot puts no data at risk.
	if v.Owner == "" && len(v.Replicas) == 0 {
		return true
	}

	isMissing := func(r api.VolumeReplica) bool {
		isBehind := v.Replication == api.ReplicationSync && !r.Current
		isDown := !r.Reachable || r.Offline
		return r.Member && (isDown || isBehind)
	}
	return slices.Contains(settledVolumeStates, v.State) && !slices.ContainsFunc(v.Replicas, isMissing)
}
