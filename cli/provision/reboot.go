package provision

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/cluster"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// reboot is one run of `colloid cells reboot`.
type reboot struct {
	consent
	command string
	timeout time.Duration

	app    *client.App
	target *client.Context
	hosts  []*rebootHost // all that answer; each must confirm that the cluster is healthy
	queue  []*rebootHost // those to reboot, in order
}

// rebootHost is a host with its part in the plan. Its status is from before the first change.
type rebootHost struct {
	*plannedHost
	cell     string
	progress client.Reboot
	isBack   bool     // an earlier run has rebooted it
	staying  []string // see cluster.Drain; the operator has agreed to these
}

// RebootCommand returns `colloid cells reboot`.
func RebootCommand(a *client.App) *cobra.Command {
	r := &reboot{app: a}
	command := &cobra.Command{
		Use:   "reboot [HOST...]",
		Short: "Drain and reboot the hosts over SSH, one at a time",
		Long: `Reboots the named hosts, or all hosts of the context. For each host, the command moves the workloads away, runs the
command of --run, reboots, and waits until every volume is fully replicated again. If Colloid manages your DNS records,
each reboot also waits until the host's records have expired. A host that you have drained yourself stays drained.
At the end, each project with a live directory returns to the host of that directory.

The command starts only if every volume is fully replicated. It first lists the workloads that cannot move and the
volumes that would lose their majority, and asks once. It stops at the first failure. Repeat it on the same machine
within a day to continue without rebooting the finished hosts again.

Meanwhile, your machine requests each site twice a second. The command prints each site's longest wait and its number
of failed requests at the end.`,
		Example: "  colloid cells reboot\n  colloid cells reboot host2 --run 'apt-get update && apt-get -y dist-upgrade'",
		RunE:    func(command *cobra.Command, hosts []string) error { return r.run(command.Context(), hosts) },
	}

	r.register(command)
	command.Flags().StringVar(&r.command, "run", "", "shell `COMMAND` to run as root on each drained host before its reboot")
	command.Flags().Var(timetext.Flag(&r.timeout, 10*time.Minute), "timeout", client.TimeoutUsage)
	return command
}

func (r *reboot) run(ctx context.Context, names []string) error {
	if err := r.survey(ctx, names); err != nil {
		return err
	}

	risks, err := r.plan()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(r.queue, func(h *rebootHost) bool { return r.target.IsLocal(h.destination) }) {
		risks = append(risks, "the reboot of this machine ends this command, and may leave the host drained until you repeat the command")
	}
	if proceed, err := r.confirm(r.app, risks); !proceed {
		return err
	}

	r.app.HandlesInterrupt.Store(true) // the operator must learn which host stays drained
	printVisits := r.visitSites(ctx)
	err = r.rebootAll(ctx)
	if err == nil {
		r.returnProjects(ctx)
	}
	printVisits()
	if err != nil {
		return err
	}

	if len(r.hosts) > 1 {
		r.app.Talk("Workloads without a live directory stay where they have moved. To spread them over all hosts again, run `colloid cluster rebalance`.")
	}
	return r.app.UpdateContexts(func(contexts *client.Contexts) error {
		for _, h := range r.queue {
			delete(contexts.Reboots, h.cell)
		}
		return nil
	})
}

func (r *reboot) rebootAll(ctx context.Context) error {
	for i, h := range r.queue {
		if err := r.rebootOne(ctx, h); err != nil {
			return r.stopped(ctx, i, err)
		}

		r.app.Data("%s has rebooted, and every volume is fully replicated", h.destination)
		r.app.Result.Add(client.KindHost, h.destination.String(), "rebooted")
	}
	return nil
}

// stopped returns the error of a run that has failed or was interrupted after it had finished a number of hosts.
func (r *reboot) stopped(ctx context.Context, finished int, cause error) error {
	h := r.queue[finished]
	failure := &exit.Error{Code: exit.NeedsOperator, Lines: []string{cause.Error()}, Cause: cause}
	if ctx.Err() != nil {
		text := fmt.Sprintf("interrupted; a command or reboot that has begun on %s continues", h.destination)
		failure = &exit.Error{Code: exit.Interrupted, Lines: []string{text}}
	}

	err := exit.WithLine(failure, fmt.Sprintf("  Finished %d of %s. Repeat the command to continue.", finished, output.Counted(len(r.queue), "host")))
	if !h.progress.Drained {
		return err
	}

	uncordon := cmdline.Format("colloid cells uncordon %s", h.cell)
	return exit.WithLine(err, fmt.Sprintf("  %s stays drained until then, or until you run `%s`.", h.destination, uncordon))
}

func (r *reboot) rebootOne(ctx context.Context, h *rebootHost) error {
	if !h.isBack {
		if err := r.prepare(ctx, h); err != nil {
			return err
		}
		if err := r.takeTurn(ctx, h); err != nil {
			return h.failure("the host was not rebooted", err)
		}
		if err := r.restart(ctx, h); err != nil {
			return h.failure("reboot", err)
		}
		r.app.Select(r.target) // the reboot has ended the sessions on that host
	}

	if err := r.await(ctx, h, 0, r.checkCells); err != nil {
		return h.failure("wait for the host after the reboot", err)
	}

	// The workloads that could not move start only once the host is uncordoned.
	if h.progress.Drained {
		if err := r.app.With(func(s *client.Session) error { return cluster.Uncordon(s, h.cell) }); err != nil {
			return h.failure("uncordon the host", err)
		}

		h.progress.Drained = false
		if err := h.saveProgress(); err != nil {
			return err
		}
	}

	if err := r.await(ctx, h, stablePeriod, r.checkRecovered); err != nil {
		return h.failure("not healthy after the reboot", err)
	}
	return nil
}

// logPath receives the output of --run.
const logPath = "/var/log/colloid-reboot.log"

// commandScript runs $1. A package manager must finish even if the connection is lost, so its output goes to a file, and a repeated
// command waits for the lock.
//
// Nobody can answer dpkg's question about an edited configuration file, and the package would stay half installed. So dpkg keeps
// the file. The first two values of DPKG_FORCE are its defaults, which the variable replaces.
const commandScript = `
(umask 077; touch ` + logPath + `)
export DEBIAN_FRONTEND=noninteractive DPKG_FORCE=security-mac,downgrade,confdef,confold
flock -o /run/colloid-reboot.lock sh -ec "$1" </dev/null >` + logPath + ` 2>&1 || {
	echo "exit status $?" >>` + logPath + `
	tail -n 6 ` + logPath + ` >&2
	exit 1
}
`

// prepare does everything that has to precede a host's reboot.
func (r *reboot) prepare(ctx context.Context, h *rebootHost) error {
	h.say("draining")
	if err := r.drain(ctx, h); err != nil {
		return h.failure("drain the host", err)
	}
	expiry := time.Now().Add(r.recordLifetime(h))

	if r.command != "" {
		h.say("running the command; its output goes to %s", logPath)
		if _, err := h.run(ctx, nil, commandScript, r.command); err != nil {
			return h.failure("run the command", err)
		}
	}

	if left := time.Until(expiry); left > 0 {
		h.say("waiting %v for its DNS records to expire", left.Round(time.Second))
		if err := client.Poll(ctx, pollInterval, func() (bool, error) { return time.Now().After(expiry), nil }); err != nil {
			return err
		}
	}

	// The drain may have moved replicas, and another host may have failed since.
	err := r.await(ctx, h, 0, func(witness *rebootHost, now *api.Status) error {
		return cmp.Or(r.checkCells(witness, now), checkReplicated(now), checkRecords(now), checkServing(now, witness.status, h.staying))
	})
	if err != nil {
		return h.failure("the cluster is not healthy, so the host was not rebooted", err)
	}

	if err := h.checkStillDrained(ctx); err != nil {
		return h.failure("the host was not rebooted", err)
	}
	return nil
}

func (h *rebootHost) checkStillDrained(ctx context.Context) error {
	status, err := h.currentStatus(ctx)
	if err != nil || cellOf(status, h.cell).Drained {
		return err
	}

	h.progress.Drained = false
	return cmp.Or(h.saveProgress(), errors.New("someone has uncordoned it since the drain"))
}

// markPath exists on a host that is about to reboot. The reboot removes it.
const markPath = "/run/colloid-reboot.pending"

// goingDownScript prints something if a host is about to go down. A mark expires, because its run may have been killed.
const goingDownScript = `
find ` + markPath + ` -mmin -1 2>/dev/null || true
systemctl is-system-running | grep -x stopping || true
`

// takeTurn fails if another host is going down, which its status does not show at first. Each run marks its own host before it
// looks at the others, so two operators cannot both go ahead.
func (r *reboot) takeTurn(ctx context.Context, h *rebootHost) error {
	if _, err := h.run(ctx, nil, "touch "+markPath); err != nil {
		return err
	}

	for _, other := range r.hosts {
		if other == h {
			continue
		}

		sign, err := other.run(ctx, nil, goingDownScript)
		if err == nil && strings.TrimSpace(sign) != "" {
			err = errors.New("someone else is rebooting it or shutting it down")
		}
		if err != nil {
			_, _ = h.run(ctx, nil, "rm -f "+markPath) // otherwise it expires
			return fmt.Errorf("%s: %w", other.destination, err)
		}
	}
	return nil
}

func (r *reboot) drain(ctx context.Context, h *rebootHost) error {
	return r.app.With(func(s *client.Session) error {
		agreed, err := client.AgreeOnStatus(s, "whether the host is drained", func(candidate client.Agreed) any {
			return cellOf(candidate.Status(), h.cell).Drained
		})
		if err != nil {
			return err
		}

		// A workload may have become able to move, now that the previous host is back.
		staying, _, err := findStaying(s, agreed.Status(), h.cell, nil)
		if err != nil {
			return err
		}
		h.staying = slices.DeleteFunc(h.staying, func(name string) bool { return !slices.Contains(staying, name) })

		if !cellOf(agreed.Status(), h.cell).Drained {
			h.progress.Drained = true
		}
		if err := h.saveProgress(); err != nil {
			return err
		}
		return cluster.Drain(ctx, s, h.cell, h.staying, r.timeout)
	})
}

// bootPollInterval stays well below the six logins in 30 s that `ufw limit ssh` blocks.
const bootPollInterval = 10 * time.Second

// restart reboots a host, and waits until it accepts a login with a new boot ID.
func (r *reboot) restart(ctx context.Context, h *rebootHost) error {
	old, err := h.bootID(ctx)
	if err != nil {
		return err
	}

	h.progress.BootID, h.progress.Requested, h.progress.Command = old, time.Now(), r.command
	if err := h.saveProgress(); err != nil {
		return err
	}

	h.say("rebooting")
	_, err = h.run(ctx, nil, "systemctl reboot")
	if failure, ok := errors.AsType[*ssh.ExitError](err); err != nil && (!ok || failure.Status < 128) {
		return err // any higher status means that the shutdown has ended the login
	}

	return client.Poll(ctx, bootPollInterval, func() (bool, error) {
		current, err := h.bootID(ctx)
		if err == nil && current != old {
			return true, nil
		}
		if r.timeout != 0 && time.Since(h.progress.Requested) > r.timeout {
			return false, fmt.Errorf("the host is not back after %v: %w", r.timeout, cmp.Or(err, errors.New("it still has its old boot ID")))
		}
		return false, nil
	})
}

func (h *rebootHost) bootID(ctx context.Context) (string, error) {
	text, err := h.run(ctx, nil, "cat /proc/sys/kernel/random/boot_id")
	return fmt.Sprintf("%.36s", strings.TrimSpace(text)), err
}

func (h *rebootHost) saveProgress() error { return h.app.SaveReboot(h.cell, h.progress) }

// currentStatus uses the login that is already open. The exit status reports alarms, so only the output counts.
func (h *rebootHost) currentStatus(ctx context.Context) (*api.Status, error) {
	status := new(api.Status)
	text, err := h.run(ctx, nil, "timeout 20 colloid --context local status -o json")
	if decodeErr := json.Unmarshal([]byte(text), status); decodeErr != nil {
		facts, _ := h.run(ctx, nil, diskScript) // without facts, the first error stands
		return nil, fmt.Errorf("%s: %w", h.destination, cmp.Or(h.checkDisk(parseFacts(facts)), err, decodeErr))
	}
	return status, nil
}

// healthCheck returns the reason why the next step must wait, according to the status of one host.
type healthCheck func(witness *rebootHost, now *api.Status) error

// checkAll asks every host, so that neither a stale view nor a lie lets a reboot begin.
func (r *reboot) checkAll(ctx context.Context, check healthCheck) error {
	for _, witness := range r.hosts {
		status, err := witness.currentStatus(ctx)
		if err != nil {
			return err
		}
		if err := check(witness, status); err != nil {
			return err
		}
	}
	return nil
}

// await waits until a check has passed for a period. A replica that is being copied counts as progress.
func (r *reboot) await(ctx context.Context, h *rebootHost, period time.Duration, check healthCheck) error {
	progress := r.app.NewProgress("replicating the volumes", r.timeout)
	defer progress.Clear()

	var meter volumes.Meter
	var reported string
	failedAt := time.Now()
	return client.Poll(ctx, pollInterval, func() (bool, error) {
		err := r.checkAll(ctx, check)
		if err == nil {
			return time.Since(failedAt) >= period, nil
		}

		failedAt = time.Now()
		if kind := digits.ReplaceAllString(err.Error(), ""); kind != reported {
			h.say("waiting: %v", err)
			reported = kind
		}

		if errors.Is(err, errNotReplicated) {
			r.measureCopies(ctx, &meter, progress)
		}
		if progress.Err() != nil {
			return false, err
		}
		return false, nil
	})
}

func (r *reboot) measureCopies(ctx context.Context, meter *volumes.Meter, progress *client.Progress) {
	_ = r.app.With(func(s *client.Session) error { // without an answer, there is no progress
		status, err := s.Status()
		if err != nil {
			return err
		}

		incomplete := slices.DeleteFunc(slices.Clone(status.Volumes), isReplicated)
		bytes := meter.Read(ctx, s, status, incomplete)
		progress.Advance(bytes)
		progress.Show(bytes, 0)
		return nil
	})
}
