package workloads

import (
	"context"
	"crypto/rand"
	"path"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ReachFiles implements [instances.FileAccess]. A host mounts a volume only for a workload that uses it, so the files of a
// service that does not run are reached through a one-off job, which has the service's mounts and nothing else of it.
func ReachFiles(ctx context.Context, a *client.App, name, file string, copyIn func(replica, owner string) error) error {
	var job *draft
	err := a.With(func(s *client.Session) (err error) {
		job, err = findCopyJob(s, name, path.Join("/", file))
		return err
	})
	if err != nil {
		return err
	}
	if job == nil {
		return copyIn(name, "")
	}

	return new(jobFlags).run(ctx, a, *job, func(r *client.Replica) error { return copyIn(r.Key, job.Spec.FilesOf) })
}

// findCopyJob returns the job that reaches a file of a replica, or nil if the copy belongs in the replica's own container.
func findCopyJob(s *client.Session, name, file string) (*draft, error) {
	r, err := client.ParseReference(name)
	if err != nil {
		return nil, err
	}
	key, err := s.FullKey(r.Workload)
	if err != nil {
		return nil, err
	}
	registers, err := s.Read(key)
	if err != nil {
		return nil, err
	}

	stored := registers.Get(key)
	specs := client.SpecsIn(stored)
	if held := workload.HeldBy(specs); held != nil {
		return nil, exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(held.ProjectName(key), held.IsBeingMoved()))
	}

	// The operator signs the job, so it must derive from one signed definition.
	if len(specs) != 1 || client.InConflict(stored) || stored.IsUnsigned || specs[0].Runtime != workload.RuntimeOCI {
		return nil, nil
	}

	spec := specs[0]
	isOnlyReplica := r.Index < 0 && r.Cell == "" && max(spec.Replicas, spec.StoppedReplicas) <= 1
	if r.Index != 0 && !isOnlyReplica { // a job has the volumes of the first replica
		return nil, nil
	}
	if err := s.Reveal(stored); err != nil {
		return nil, err
	}

	entry := stored.Entries[0]
	if whole, err := workload.Join(spec, entry.Launch); err == nil {
		spec = whole
	}

	if !isOnVolume(spec, entry.Sealed, file) {
		if spec.Replicas == 0 {
			return nil, exit.Errorf(exit.Failed, "%s is stopped, and %s is not on one of its volumes\n"+
				"  To reach the container's other files, start the service.", client.NameOf(key), file)
		}
		return nil, nil
	}

	runs, err := client.Agree(s, "the state of "+client.NameOf(key), func(host *client.Session) (bool, error) {
		w, err := deploy.WorkloadStatus(host, key)
		return err == nil && runsSteadily(w), err
	})
	if err != nil || (runs && spec.Container.RootManagesFiles()) {
		return nil, err
	}
	return copyJobOf(key, spec), nil
}

// runsSteadily reports whether the first replica is ready, and is not just between two crashes.
func runsSteadily(w *api.WorkloadStatus) bool {
	return w.Replicas > 0 && slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		return i.Slot == 0 && i.State == api.InstanceReady && (i.Restarts == 0 || time.Since(i.Started) > time.Minute)
	})
}

// isOnVolume reports whether the innermost mount above a file is a volume or a path of a host.
func isOnVolume(spec *workload.Spec, sealed []string, file string) bool {
	isVolume := map[string]bool{}
	for _, v := range spec.Volumes {
		isVolume[v.MountPath] = true
	}
	for _, m := range spec.HostMounts {
		isVolume[m.Target] = true
	}
	for _, t := range spec.Container.Tmpfs {
		isVolume[t.Path] = false
	}
	for _, name := range sealed {
		isVolume[plan.SealedPath(name)] = false
	}

	for ; file != "/"; file = path.Dir(file) {
		if result, isMount := isVolume[file]; isMount {
			return result
		}
	}
	return false
}

func copyJobOf(key string, service *workload.Spec) *draft {
	block := workload.Block{Name: client.NameOf(key), Spec: new(*service)}
	block.Kind, _, _ = workload.SplitKey(key)

	job := block.Spec
	job.DependsOn = nil
	(&jobFlags{user: "0:0"}).makeJob(nil, &block, nil)

	job.State = workload.State{Client: workload.ClientDigest(rand.Text()), FilesOf: key}
	job.Command, job.Arguments, job.Environment = nil, nil, nil
	job.EnvironmentDigest = [32]byte{}
	job.Container = workload.Container{}
	job.Reserve = workload.Reservation{}
	job.NetworkMode, job.HostNetwork, job.Networks = workload.NetworkNone, "", nil
	job.ReadOnlyRoot = true // a link must not lead the copy into a layer that is about to be discarded
	return &draft{Key: block.Key(), Spec: job}
}
