package workload

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// unsupported lists the settings that parse and encode but that nothing would act on. Implementing one means
// deleting its row.
var unsupported = []struct {
	key, reason string
	used        func(*Spec) bool
}{
	{"vip", "of a process or module has no effect unless target= names one of its ports", anyVIP(func(s *Spec, v VIP) bool {
		isTarget := func(p Port) bool { return p.Host == s.TargetOf(v) && p.Protocol == v.Protocol }
		return !v.Edges && s.Runtime != RuntimeOCI && !slices.ContainsFunc(s.Ports, isTarget)
	})},
	{"vip", "with to=edges must be TCP", anyVIP(func(_ *Spec, v VIP) bool { return v.Edges && v.Protocol != TCP })},
	{"replication_factor", "needs a volume", func(s *Spec) bool { return s.ReplicationFactor > 1 && len(s.Volumes) == 0 }},
	{"failover", "needs a volume", func(s *Spec) bool { return s.Failover != FailoverDefault && len(s.Volumes) == 0 }},
	{"disk", "applies only to containers", func(s *Spec) bool { return s.DiskMiB != 0 && s.Runtime != RuntimeOCI }},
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
	{"cap_add", "of SYS_ADMIN, SYS_PTRACE or a similar capability is never granted", func(s *Spec) bool {
		return slices.ContainsFunc(s.Container.CapAdd, IsNeverGranted)
	}},
	{"user", "has an ID above 65535, which does not exist in a container", func(s *Spec) bool {
		return s.Runtime == RuntimeOCI && slices.ContainsFunc(strings.Split(s.User, ":"), func(name string) bool {
			id, _ := strconv.ParseUint(name, 10, 64) // 0 for a name
			return id > math.MaxUint16
		})
	}},
}

func anyVIP(match func(*Spec, VIP) bool) func(*Spec) bool {
	return func(s *Spec) bool { return slices.ContainsFunc(s.VIPs, func(v VIP) bool { return match(s, v) }) }
}

// UnsupportedError names a setting that this version would ignore.
type UnsupportedError struct {
	Key    string
	reason string
}

func (e *UnsupportedError) Error() string { return fmt.Sprintf("%s %s; remove it", e.Key, e.reason) }

// CheckSupported returns an *UnsupportedError if s has a setting that this version would ignore. It is separate from Validate
// so that a cell can still store and forward a spec written by a newer version.
func (s *Spec) CheckSupported() error {
	for _, u := range unsupported {
		if u.used(s) {
			return &UnsupportedError{u.key, u.reason}
		}
	}
	return nil
}
