package volumed

import (
	"strconv"

	"colloid.net/internal/workload/syntax"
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
	statements, err := syntax.Parse(name, text)
	if err != nil {
		return policy, err
	}

	var problems syntax.Errors
	for _, s := range statements {
		value := ""
		if len(s.Arguments) == 1 && !s.Block {
			value = s.Arguments[0].Text
		}

		number, err := strconv.ParseUint(value, 10, 32)
		switch {
		case s.Name == "volumes" && err == nil && number <= groupsMax:
			policy.Groups = int(number)
		case s.Name == "reserve_mb" && err == nil:
			policy.Reserve = int64(number) << 20
		case s.Name == "delete" && (value == "true" || value == "false"):
			policy.Delete = value == "true"
		default:
			problems.Add(syntax.Errorf(s.Position,
				"invalid statement, expected volumes 0..%d, reserve_mb NUMBER or delete true|false", groupsMax))
		}
	}

	return policy, problems.Err()
}
