package runnerd

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/backend/process"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
)

// containerImages returns the image source, or nil if runnerd lacks the privileges to run containers.
func (s *Supervisor) containerImages() oci.Images {
	if s.options.Images != nil {
		return s.options.Images
	}
	if !backend.CanSwitchUser() || backend.IsRestrictedRoot() || s.images == nil {
		return nil
	}
	return s.images
}

// checkLimits rejects a container whose limits this host cannot enforce. Processes and modules are admitted even if a
// cgroup controller is missing, which degradations reports.
func (s *Supervisor) checkLimits(spec *workload.Spec) error {
	if spec.Runtime != workload.RuntimeOCI || s.policy.AllowUnlimited {
		return nil
	}

	missing := s.options.Groups.Missing()
	for _, limit := range [...]struct {
		controller string
		wanted     bool
	}{{"cpu", spec.CPUMillicores > 0}, {"memory", spec.MemoryMiB > 0}, {"pids", spec.PidsMax > 0}} {
		if limit.wanted && slices.Contains(missing, limit.controller) {
			return fmt.Errorf("this host has no cgroup controller %s to enforce the workload's limit: "+
				"delegate it to runnerd (Delegate=yes), or %s", limit.controller, policy.Advice("allow_unlimited true"))
		}
	}

	return nil
}

// check validates a spec against host policy, and that the host can enforce its limits.
func (s *Supervisor) check(spec *workload.Spec) (policy.Permit, error) {
	permit, err := permitOf(s.policy, spec)
	if err != nil {
		return permit, err
	}
	return permit, s.checkLimits(spec)
}

// permitOf validates a spec against host policy, including a container's image.
func permitOf(p *policy.Policy, spec *workload.Spec) (policy.Permit, error) {
	permit, err := p.Check(spec)
	if err != nil || spec.Runtime != workload.RuntimeOCI {
		return permit, err
	}

	_, repository, err := image.Normalize(spec.Image)
	if err != nil {
		return policy.Permit{}, fmt.Errorf("invalid image reference %.200q: %w", spec.Image, err)
	}
	if err := p.CheckImage(repository); err != nil {
		return policy.Permit{}, err
	}

	return permit, nil
}

// openBackends creates one backend per runtime class. The policy decides which of them may be used.
func openBackends(o *Options, images oci.Images, modules module.Modules, trash backend.Trash,
) (map[workload.Runtime]backend.Backend, *oci.Backend) {
	containers := oci.New(o.Directory, images, o.Network, trash)
	if replaced, ok := images.(module.Modules); ok { // the image source of a test may supply the modules too
		modules = replaced
	}

	return map[workload.Runtime]backend.Backend{
		workload.RuntimeProcess: process.New(o.Owners, modules),
		workload.RuntimeWasm:    module.New(o.Directory, o.Owners, modules, o.Worker, o.Timing.PrefetchBoostAfter),
		workload.RuntimeOCI:     containers,
	}, containers
}

func stopSignal(i *instance) unix.Signal {
	if i.spec != nil && i.spec.Runtime == workload.RuntimeProcess && i.spec.StopSignal != 0 {
		return unix.Signal(i.spec.StopSignal)
	}
	return unix.SIGTERM // a container's monitor translates it into the container's stop signal
}
