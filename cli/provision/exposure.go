package provision

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// exposure returns the lines of a plan that say what a new host of an existing cluster reveals. The operator may have published
// a port while every host was behind a router, and now adds one with a public address.
func (c *change) exposure() ([]string, error) {
	if c.seed == nil {
		return nil, nil
	}

	stored, err := c.seed.session.Workloads()
	if err != nil {
		return nil, err
	}

	specs := map[string]*workload.Spec{}
	for _, held := range stored {
		for _, v := range client.LiveValues(held) {
			if spec, err := workload.Decode(v.Value); err == nil {
				specs[held.Key] = spec
			}
		}
	}
	return describeExposure(specs), nil
}

func describeExposure(specs map[string]*workload.Spec) []string {
	if len(specs) == 0 {
		return nil
	}

	lines := []string{"give this host the secrets of all workloads, and let it store their volumes unencrypted"}
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		var open []string
		for _, port := range specs[key].Ports {
			if port.Host != 0 && (!port.Address.IsValid() || port.Address.IsUnspecified()) {
				open = append(open, port.String())
			}
		}

		if len(open) > 0 {
			lines = append(lines, fmt.Sprintf("OPEN port %s of %s on all its addresses; to keep a port off the Internet, first "+
				"publish it on a private address", strings.Join(open, ", "), client.NameOf(key)))
		}
	}

	return lines
}

// credentialFiles returns the paths of the host's files that hold a credential of the cluster.
func (h *plannedHost) credentialFiles() (files []string) {
	for _, policy := range clusterfile.PolicyNames {
		f := h.policyFile(policy)
		hasSecret := func(s statement) bool {
			_, isSecret := clusterfile.Redact(policy, s.text)
			return isSecret
		}
		if slices.ContainsFunc(f.statements(), hasSecret) {
			files = append(files, f.path())
		}
	}

	return append(files, recordPath, loginsPath)
}

// keyFiles returns the files that the operator has put on the host for its backups and its certificates. They may have other
// uses there, or no other copy, so a removal names them and does not delete them.
func (h *plannedHost) keyFiles() (files []string) {
	for _, policy := range []string{"backup", "edged"} {
		statements, _ := syntax.Parse(policy, []byte(h.policyFile(policy).old)) // an invalid policy names none
		files = append(files, namedFiles(policy, statements)...)
	}
	return files
}
