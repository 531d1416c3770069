package deploy

import (
	"errors"
	"strings"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// Mark writes only the [workload.Marks] of a goal, which restarts nothing. The goal must not change any definition.
func Mark(s *client.Session, goal plan.Goal) error {
	c, err := Prepare(s, goal)
	if err != nil {
		return err
	}

	for _, st := range c.Steps {
		if st.HasNewMarks && st.Result == plan.Retried {
			return exit.Errorf(exit.Failed, "%s has failed, and a write would retry it", st.Name())
		}
	}
	return c.writeMarks()
}

// writeMarks stores the new marks of the workloads that the plan otherwise leaves unchanged. That restarts nothing.
func (c *Change) writeMarks() (failure error) {
	for _, st := range c.Steps {
		if !st.HasNewMarks || st.Result != plan.Unchanged {
			continue
		}

		if err := c.writeMarksOf(st); err != nil {
			failure = errors.Join(failure, c.session.Explain(st.Key, err))
			st.Encoded = c.registers.Get(st.Key).Entries[0].Value // a release may list only what has been signed
		}
	}
	return failure
}

func (c *Change) writeMarksOf(st *plan.Step) error {
	out, err := client.NewWorkloadWriter(c.registers)
	if err != nil {
		return err
	}
	defer out.Close()

	return out.Write(client.Change{Basis: c.registers.Get(st.Key), Value: st.Encoded, IsOriginal: st.Origin != plan.FromCluster})
}

// FailedImagesOf returns the marks that keep out a spec's image, under each digest that this machine knows for it.
func FailedImagesOf(a *client.App, spec *workload.Spec) (images []workload.FailedImage) {
	if spec.Runtime != workload.RuntimeOCI {
		return nil
	}

	for _, digest := range append(a.PushedImages().Find(spec.Image).RegistryDigestsOf(spec), spec.ImageDigest) {
		images = append(images, workload.FailedImage{Digest: digest, Settings: spec.SettingsDigest()})
	}
	return images
}

// rehearsedDeadline returns the time that `colloid update` gives a workload, or 0. A long migration may look unhealthy meanwhile.
func (w *waiter) rehearsedDeadline(key string) time.Duration {
	if spec := w.release[key]; spec != nil {
		return time.Duration(spec.Marks.DeadlineSeconds) * time.Second
	}
	return 0
}

// reportKeptOut raises the alarm for the workloads that keep their images in place of failed ones. It returns the failure of a command
// that waits for its release, because that release has not come.
func (d *Deployment) reportKeptOut(s *client.Session, c *Change) error {
	if len(c.KeptOut) == 0 {
		return nil
	}

	refused := map[string][]accept.Kind{}
	for _, name := range c.KeptOut {
		st := plan.FindStep(c.Steps, name)
		project := ProjectOf(st.Key, st.Spec.Project)
		if refused[project] == nil {
			refused[project] = []accept.Kind{accept.FailedImage}
		}
		refused[project] = append(refused[project], accept.Kind(name))
	}

	for project, names := range refused {
		if err := RecordRefusal(s, project, names); err != nil {
			return err
		}
	}

	if !d.Wait.Enabled {
		return nil
	}
	return exit.Errorf(exit.NeedsOperator, "the new image of %s was not deployed, because it has failed before", strings.Join(c.KeptOut, ", "))
}
