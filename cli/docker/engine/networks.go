package engine

import "context"

// Options of a bridge network.
const (
	OptionDefaultBinding = "com.docker.network.bridge.host_binding_ipv4" // also takes an IPv6 address
	OptionICC            = "com.docker.network.bridge.enable_icc"
)

// Network is a part of the output of `docker network inspect`.
type Network struct {
	Name     string
	Internal bool
	Options  map[string]string
}

// IsPredefined reports whether a network is one of those that every engine has.
func IsPredefined(network string) bool {
	return network == "bridge" || network == "host" || network == "none"
}

// Networks describes some networks, by name. It leaves out those that do not exist.
func (e *Client) Networks(ctx context.Context, names []string) (map[string]Network, error) {
	var found []Network
	err := e.inspect(ctx, &found, "network", names)

	networks := map[string]Network{}
	for _, n := range found {
		networks[n.Name] = n
	}
	return networks, err
}
