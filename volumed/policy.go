package volumed

import (
	"math"

	"colloid.net/internal/policyfile/keyword"
)

// Policy is the host's policy for volumes.
type Policy struct {
	Groups  int   // volume groups that the host holds at most
	Reserve int64 // bytes that snapshots leave free; negative selects the default
	Delete  bool  // the cluster may delete groups and branches
}

const groupsMax = 4096

// ParsePolicy parses a policy file. Empty text yields the defaults.
func ParsePolicy(name string, text []byte) (Policy, error) {
	policy := Policy{Groups: 1024, Reserve: -1, Delete: true}
	reserveMiB := int64(-1)

	var keywords keyword.Table
	keyword.Number(&keywords, "volumes", &policy.Groups, 0, groupsMax)
	keyword.Number(&keywords, "reserve_mb", &reserveMiB, 0, math.MaxUint32)
	keywords.Bool("delete", &policy.Delete)

	err := keywords.Parse(name, text)
	if reserveMiB >= 0 {
		policy.Reserve = reserveMiB << 20
	}
	return policy, err
}
