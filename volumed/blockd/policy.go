package blockd

import (
	"strconv"

	"colloid.net/internal/workload/syntax"
)

// PortDefault is the TCP port on which blockd accepts connections from other cells.
const PortDefault = 12423

// Policy is the host's policy for the replicas of synchronous volumes. Whether the host allows such volumes at all is
// part of mountd's policy.
type Policy struct {
	Port   uint16
	Groups int  // volume groups that the host holds at most
	Delete bool // the cluster may delete replicas
}

const groupsMax = 1024

// ParsePolicy parses a policy file. Empty text yields the defaults.
func ParsePolicy(name string, text []byte) (Policy, error) {
	policy := Policy{Port: PortDefault, Groups: 128, Delete: true}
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

		number, err := strconv.ParseUint(value, 10, 16)
		switch {
		case s.Name == "port" && err == nil && number >= 1024:
			policy.Port = uint16(number)
		case s.Name == "volumes" && err == nil && number <= groupsMax:
			policy.Groups = int(number)
		case s.Name == "delete" && (value == "true" || value == "false"):
			policy.Delete = value == "true"
		default:
			problems.Add(syntax.Errorf(s.Position,
				"invalid statement, expected port 1024..65535, volumes 0..%d or delete true|false", groupsMax))
		}
	}

	return policy, problems.Err()
}
