package workload

import (
	"fmt"
	"slices"
)

const notImplemented = "is not implemented in this version"

// unsupported lists the settings that parse and encode but that nothing would act on. Implementing one means
// deleting its row.
var unsupported = []struct {
	key, reason string
	used        func(*Spec) bool
}{
	{"vip", notImplemented, func(s *Spec) bool { return len(s.VIPs) > 0 }},
	{"signature", notImplemented, (*Spec).signed},
	{"replication_factor", notImplemented, func(s *Spec) bool { return s.ReplicationFactor > 1 }},
	{"failover", notImplemented, func(s *Spec) bool { return s.Failover != FailoverDefault }},
	{"disk", "applies only to containers", func(s *Spec) bool { return s.DiskMiB != 0 && s.Runtime != RuntimeOCI }},
	{"job", notImplemented, func(s *Spec) bool { return s.Job }},
	{"schedule", notImplemented, func(s *Spec) bool { return s.Schedule != "" }},
	{"depends_on", notImplemented, func(s *Spec) bool { return len(s.DependsOn) > 0 }},
	{"replicas all", notImplemented, func(s *Spec) bool { return s.EveryCell }},
	{"read_only", "applies only to containers", func(s *Spec) bool { return s.ReadOnlyRoot && s.Runtime != RuntimeOCI }},
	{"user", "does not apply to modules", func(s *Spec) bool { return s.User != "" && s.Runtime == RuntimeWasm }},
	{"port", "of a module must be TCP, cannot be remapped and rules out deterministic", func(s *Spec) bool {
		return s.Runtime == RuntimeWasm && slices.ContainsFunc(s.Ports, func(p Port) bool {
			return p.Protocol != TCP || p.Host != p.Container || s.Deterministic
		})
	}},
	{"cap_add", "of NET_ADMIN or NET_RAW has no effect, because the host owns the container's network", func(s *Spec) bool {
		return slices.Contains(s.Container.CapAdd, "NET_ADMIN") || slices.Contains(s.Container.CapAdd, "NET_RAW")
	}},
}

// CheckSupported returns an error if s has a setting that this version would ignore. It is separate from Validate
// so that a cell can still store and forward a spec written by a newer version.
func (s *Spec) CheckSupported() error {
	for _, u := range unsupported {
		if u.used(s) {
			return fmt.Errorf("%s %s; remove it", u.key, u.reason)
		}
	}
	return nil
}
