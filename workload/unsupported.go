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
	{"replication_factor", "needs a volume", func(s *Spec) bool { return s.ReplicationFactor > 1 && len(s.Volumes) == 0 }},
	{"failover", "needs a volume", func(s *Spec) bool { return s.Failover != FailoverDefault && len(s.Volumes) == 0 }},
	{"disk", "applies only to containers", func(s *Spec) bool { return s.DiskMiB != 0 && s.Runtime != RuntimeOCI }},
	{"read_only", "applies only to containers", func(s *Spec) bool { return s.ReadOnlyRoot && s.Runtime != RuntimeOCI }},
	{"user", "does not apply to modules", func(s *Spec) bool { return s.User != "" && s.Runtime == RuntimeWasm }},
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
