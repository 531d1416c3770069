package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/timetext"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// upgrade holds the flags and the state of `colloid cells upgrade`.
type upgrade struct {
	consent
	packageFlags
	timeout     time.Duration
	force       bool
	allowsOlder bool

	hasSeveralHosts bool // by the context, for a host whose daemon cannot be asked
}

// UpgradeCommand returns `colloid cells upgrade`.
func UpgradeCommand(a *client.App) *cobra.Command {
	var u upgrade
	command := &cobra.Command{
		Use:   "upgrade",
		Short: "Upgrade or downgrade the hosts over SSH, one at a time",
		Long: `Installs the packages on each host that runs another version. --ssh limits the command to the hosts that it names.
Workloads keep running.

Before and after each host, the command waits until the host is healthy: its daemons answer, it sees all other hosts,
it has no critical alarm, all replicas are ready, and no volume is degraded or moving. At the first host that is not healthy
within --timeout, it stops and leaves the others unchanged. Repeat the command to continue, or pass the previous
packages, --force and --allow-downgrade to go back. No flag installs a version that cannot guard or read what a host has.`,
		Example: "  colloid cells upgrade --packages dist",
		Args:    cobra.NoArgs,
		RunE:    func(command *cobra.Command, _ []string) error { return u.run(command.Context(), a) },
	}

	u.consent.register(command)
	u.packageFlags.register(command)
	command.Flags().Var(timetext.Flag(&u.timeout, 3*time.Minute), "timeout", "how long to wait for each host to become healthy, or 0 for no limit")
	command.Flags().BoolVar(&u.force, "force", false, "also upgrade hosts that are unhealthy beforehand")
	command.Flags().BoolVar(&u.allowsOlder, "allow-downgrade", false, "install a version that is older than a host's")
	return command
}

func (u *upgrade) run(ctx context.Context, a *client.App) error {
	target, err := selectedCluster(a)
	if err != nil {
		return err
	}

	from, err := u.findSource(ctx, a, target)
	if err != nil {
		return err
	}

	machines, err := inspect(ctx, a, target.Cells)
	if err != nil {
		return err
	}

	warnOfUnlisted(a, target)
	u.hasSeveralHosts = len(target.Cells) > 1
	var hosts []*plannedHost
	for _, m := range machines {
		h := &plannedHost{machine: m}
		if err := u.plan(ctx, h, from, target.Cluster); err != nil {
			return unchanged(m.failure("cannot upgrade the host", err).Error())
		}
		hosts = append(hosts, h)
	}

	if proceed, err := u.ask(a); !proceed {
		return err
	}

	for i, h := range hosts {
		if err := u.upgradeHost(ctx, h); err != nil {
			lines := []string{err.Error(), "the upgrade has stopped before " + output.Counted(len(hosts)-i-1, "more host")}
			return &exit.Error{Code: exit.NeedsOperator, Lines: lines, Cause: err}
		}
		a.Data("%s runs %s and is healthy", h.destination, h.release.version)
		a.Result.Add(client.KindHost, h.destination.String(), "upgraded")
	}

	_ = a.With(func(s *client.Session) error { // the upgrade has succeeded even if this fails
		status, err := s.Status()
		if err == nil {
			a.NoteOutdatedProcesses(status)
		}
		return err
	})
	return updateContext(a, target, from.remember)
}

// plan finds a host's release and prints the change.
func (u *upgrade) plan(ctx context.Context, h *plannedHost, from source, cluster string) (err error) {
	if h.facts["installed"] == "" {
		return errors.New("the package is not installed\n  Set the host up with `colloid cells add`.")
	}
	h.release, err = h.findRelease(ctx, from)
	if err != nil {
		return err
	}

	// An old release is still validly signed, so the server of the packages could bring back a bug that was fixed.
	text, _ := h.run(ctx, nil, "colloid --version") // a broken installation must remain replaceable
	installed := strings.TrimSpace(strings.TrimPrefix(text, "colloid "))
	if isOlder(h.release.version, installed) && !u.allowsOlder {
		return downgradeRefusal(h.release, installed)
	}

	current := "not running"
	session, status, err := h.connect()
	if err == nil {
		defer session.Close()
		if cluster != "" && status.Cell.Cluster != cluster {
			return errors.New("the host belongs to another cluster\n  Correct the context with `colloid context set`.")
		}
		h.status = status
		current = status.Cell.Version
	}

	if h.status != nil && checkVersions(h.status, h.release.version) == nil {
		h.app.Data("%s: %s, unchanged", h.destination, current)
		return nil
	}

	if err := u.checkRelease(ctx, h, installed, session); err != nil {
		return err
	}
	h.app.Data("%s: %s -> %s", h.destination, current, h.release.version)
	return nil
}

func downgradeRefusal(r *release, installed string) error {
	return fmt.Errorf("it has %.40s, and %s is older\n  To go back, use --allow-downgrade.", installed, r.version)
}

var versionPattern = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+)+)(?:[~-]([a-z][0-9A-Za-z.]*))?`)

const unordered = "0.0.0"

// isOlder reports whether a version precedes another. A pre-release, as in 1.2.0~rc1, precedes its release. A version
// without a dot, such as devel, has no order. Neither has 0.0.0, which marks a build without Git's history.
func isOlder(version, other string) bool {
	a, b := versionPattern.FindStringSubmatch(version), versionPattern.FindStringSubmatch(other)
	hasOrder := func(match []string) bool { return match != nil && match[1] != unordered }
	if !hasOrder(a) || !hasOrder(b) {
		return false
	}

	// Padding makes numbers compare as text. "~" follows every name of a pre-release.
	sortable := func(text string) string {
		return digits.ReplaceAllStringFunc(cmp.Or(text, "~"), func(number string) string { return fmt.Sprintf("%020s", number) })
	}
	return cmp.Or(cmp.Compare(sortable(a[1]), sortable(b[1])), cmp.Compare(sortable(a[2]), sortable(b[2]))) < 0
}

// stablePeriod is how long a host must stay healthy after its upgrade. It exposes a daemon that keeps crashing.
const stablePeriod = 5 * time.Second

func (u *upgrade) upgradeHost(ctx context.Context, h *plannedHost) error {
	observer := &observer{machine: h.machine}
	if h.status != nil && checkVersions(h.status, h.release.version) == nil {
		// An earlier run may have stopped at this host. Its state before that is lost, so every replica must be ready.
		_, err := observer.await(ctx, u.timeout, stablePeriod, func(s *api.Status) error { return u.checkHealth(s, nil) })
		if err != nil {
			return h.failure("not healthy", fmt.Errorf("%w\n  Repair it, or use --force.", err))
		}
		return nil
	}

	before := h.status
	if !u.force {
		var err error
		before, err = observer.await(ctx, u.timeout, 0, func(s *api.Status) error { return u.checkHealth(s, nil) })
		if err != nil {
			return h.failure("not healthy, so it was not upgraded", fmt.Errorf("%w\n  Repair it, or use --force.", err))
		}
	}

	err := h.install(ctx, h.release)
	if err == nil {
		_, err = h.run(ctx, nil, startScript)
	}
	if err != nil {
		return h.failure("install the package", err)
	}

	_, err = observer.await(ctx, u.timeout, stablePeriod, func(s *api.Status) error {
		return cmp.Or(checkVersions(s, h.release.version), u.checkHealth(s, before))
	})
	if err != nil {
		return h.failure("not healthy after the upgrade", err)
	}

	return nil
}

// checkVersions returns an error unless meshd and its helpers run a version. The package restarts them one by one.
func checkVersions(status *api.Status, version string) error {
	if status.Cell.Version != version {
		return fmt.Errorf("meshd runs %s", status.Cell.Version)
	}

	for _, helper := range status.Cell.Helpers {
		if helper.Version != "" && helper.Version != version {
			return fmt.Errorf("%s runs %s", helper.Name, helper.Version)
		}
	}

	return nil
}

// checkDaemons returns an error unless a cell is active and its helpers answer.
func checkDaemons(now *api.Status) error {
	if now.Cell.State != api.PhaseActive {
		return fmt.Errorf("the host is %s", now.Cell.State)
	}

	for _, helper := range now.Cell.Helpers {
		if !helper.Connected || helper.SilentSeconds > 0 {
			return fmt.Errorf("%s does not answer", helper.Name)
		}
	}

	return nil
}

// checkHealth returns the reason why the next host must wait. before is the host's status before its upgrade, or nil.
// With --force, the cluster's problems do not count, because the upgrade may be meant to repair them.
func (u *upgrade) checkHealth(now, before *api.Status) error {
	if err := checkDaemons(now); err != nil {
		return err
	}

	for _, alarm := range now.Alarms {
		isRestart := alarm.Code == api.AlarmCellRestarting
		stopsUpgrade := alarm.Severity == api.Critical && !u.force
		if !isRestart && !stopsUpgrade {
			continue
		}

		text := alarm.Text
		if stopsUpgrade && alarm.Hint != "" { // some alarms last until the operator acts
			text += output.Detail + alarm.Hint
		}
		return errors.New(client.WithHostNames(now, text))
	}

	for _, cell := range members(now) {
		if (cell.State != api.MemberAlive || cell.Unreached) && !u.force {
			return fmt.Errorf("cell %s is %s", client.HostOf(now, cell.ID), client.MemberStateOf(&cell))
		}
	}

	return u.checkRedundancy(now, before)
}

// checkRedundancy requires that restarting the next host's daemons takes nothing below its quorum. With --force, it
// requires only that the upgrade has made nothing worse.
func (u *upgrade) checkRedundancy(now, before *api.Status) error {
	if before == nil {
		before = new(api.Status)
	}

	for _, w := range now.Workloads {
		wanted := w.Replicas
		if u.force {
			wanted = min(wanted, cmp.Or(client.FindWorkload(before, w.Key), new(api.WorkloadStatus)).Serving)
		}
		isJob := strings.HasPrefix(w.Key, string(workload.KindJob)+".")
		if !isJob && w.State != api.WorkloadEnded && w.Serving < wanted {
			return fmt.Errorf("%s has %d of %d replicas ready", client.NameOf(w.Key), w.Serving, wanted)
		}
	}

	for _, v := range now.Volumes {
		wasWhole := slices.ContainsFunc(before.Volumes, func(old api.VolumeStatus) bool {
			return old.Name == v.Name && !isImpaired(old)
		})
		if isImpaired(v) && (!u.force || wasWhole) {
			return fmt.Errorf("volume %s is %s", v.Name, v.State)
		}
	}

	return nil
}

// isImpaired reports whether a volume that a workload uses lacks a replica or is changing its owner.
func isImpaired(v api.VolumeStatus) bool {
	return len(v.Workloads) > 0 && !slices.Contains(settledVolumeStates, v.State)
}

// settledVolumeStates lists the states in which a volume has all the redundancy that it can have.
var settledVolumeStates = []api.VolumeState{api.VolumeOK, api.VolumeStopped, api.VolumeUnused}

// observer reads a host's status across restarts of its daemon, with as few logins as possible.
type observer struct {
	*machine
	dialer api.Dialer // nil until the next login
}

func (o *observer) status() (*api.Status, error) {
	if o.dialer != nil {
		if connection, err := o.dialer.Client(); err == nil {
			defer connection.Close()
			return api.ReadStatus(connection.DoJSON, 0)
		}
	}

	session, status, err := o.connect()
	if err == nil {
		session.Close()
		o.dialer = session.Dialer
	}

	return status, err
}

// await returns the host's status once it has passed check for a period, without a restart of meshd.
func (o *observer) await(ctx context.Context, timeout, period time.Duration, check func(*api.Status) error) (*api.Status, error) {
	var status *api.Status
	var reported string
	failedAt := time.Now()

	if timeout != 0 {
		timeout += period
	}
	err := poll(ctx, timeout, func() (err error) {
		status, err = o.status()
		if err == nil {
			err = check(status)
		}

		if err != nil {
			failedAt = time.Now()
			// Digits are ignored, because some alarms count down.
			if kind := digits.ReplaceAllString(err.Error(), ""); kind != reported {
				o.say("waiting: %v", err)
				reported = kind
			}
			return err
		}

		uptime := time.Duration(status.Cell.UptimeSeconds) * time.Second
		if min(time.Since(failedAt), uptime) < period {
			return errors.New("it does not stay healthy")
		}

		return nil
	})

	return status, err
}

var digits = regexp.MustCompile(`[0-9]+`)
