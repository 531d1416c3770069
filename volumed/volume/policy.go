package volume

import "colloid.net/internal/policyfile/keyword"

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

	var keywords keyword.Table
	keyword.Number(&keywords, "volumes", &policy.Groups, 0, groupsMax)
	keywords.Size("reserve", 0, 1<<52, func(bytes int64) { policy.Reserve = bytes })
	keywords.Bool("delete", &policy.Delete)

	err := keywords.Parse(name, text)
	return policy, err
}
