package blockd

import (
	"colloid.net/internal/policyfile/keyword"
	"colloid.net/volumed/blockd/witness"
)

// PortDefault is the TCP port on which blockd accepts connections from other cells.
const PortDefault = 12423

// Policy is the host's policy for the replicas of synchronous volumes. Whether the host allows such volumes at all is
// part of mountd's policy.
type Policy struct {
	Port   uint16
	Groups int  // volume groups that the host holds at most
	Delete bool // the cluster may delete replicas

	Compression bool // the host compresses the writes of the volumes that it owns
	Witness     witness.Config
}

const groupsMax = 1024

// ParsePolicy parses a policy file. Empty text yields the defaults.
func ParsePolicy(name string, text []byte) (Policy, error) {
	policy := Policy{Port: PortDefault, Groups: 128, Delete: true, Compression: true}

	keywords := keyword.Table{Secret: true}
	keyword.Number(&keywords, "port", &policy.Port, 1024, 65535)
	keyword.Number(&keywords, "volumes", &policy.Groups, 0, groupsMax)
	keywords.Bool("delete", &policy.Delete)
	keywords.Bool("compression", &policy.Compression)
	keywords.Statement("witness", policy.Witness.Set)

	err := keywords.Parse(name, text)
	return policy, err
}

// compresses implements replica.Config.Compresses.
func (d *Daemon) compresses() bool { return d.policy.Load().Compression }
