package workloads

import (
	"cmp"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// confirmLostFailover asks before the steps turn off the automatic failover of a synchronous volume.
func (f ApplyFlags) confirmLostFailover(a *client.App, steps []Step) error {
	weakens := false
	for _, st := range steps {
		had := slices.ContainsFunc(client.LiveValues(st.held), func(v api.EntryValue) bool {
			stored, err := workload.Decode(v.Value)
			return err == nil && failsOverWithoutLoss(stored)
		})

		// A change of the volume's kind is refused elsewhere.
		if had && st.Spec.IsSync() && !failsOverWithoutLoss(st.Spec) {
			a.Talk("warning: %s will no longer fail over by itself\n"+
				"  To keep failover, leave replication_factor at 3 or more, and do not set no_failover.", client.NameOf(st.Key))
			weakens = true
		}
	}

	// With --seen, the operator has reviewed a dry run that had the warning.
	if !weakens || f.Yes || f.DryRun || f.Seen != "" {
		return nil
	}
	return volumes.Confirm(a)
}

func failsOverWithoutLoss(spec *workload.Spec) bool {
	factor := cmp.Or(spec.ReplicationFactor, workload.ReplicationFactorDefault)
	return spec.IsSync() && factor >= 3 && !spec.NoFailover
}
