package movedcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// hasSystemCell reports whether root's scripts reach the cell of this command. They do not reach one in $COLLOID_DIR.
func hasSystemCell(a *client.App) bool { return a.Variable(paths.EnvironmentDirectory) == "" }

// DescribeRootKey returns the line of a move's plan about GrantRootKey, or "" if the operator is root.
func DescribeRootKey(a *client.App, specs []*workload.Spec) string {
	if a.Root || !hasSystemCell(a) || len(specs) == 0 {
		return ""
	}

	if widened(trust.Operator{Role: trust.RoleDeploy}, specs).Role == trust.RoleAdmin {
		return "give root on this host an admin's key for its cron jobs, because no narrower key may deploy this project"
	}
	return fmt.Sprintf("give root on this host a key for %s, for its cron jobs", specs[0].WrittenProject())
}

// GrantRootKey lets root on this host deploy the workloads of one project, and run commands in them. The error names the
// commands that are left to run.
func GrantRootKey(ctx context.Context, a *client.App, specs []*workload.Spec) error {
	if !hasSystemCell(a) || len(specs) == 0 {
		return nil
	}

	key, err := rootKey(ctx, a)
	if err != nil {
		return exit.Wrap("create a key for root's cron jobs", err)
	}

	var commands [][]string
	err = a.With(func(s *client.Session) error {
		registers, err := s.ReadAll()
		if err != nil {
			return err
		}

		host, _ := os.Hostname()                                                               // "root-" is a name too
		policy, _ := os.ReadFile(filepath.Join(paths.SystemConfigDirectory, "runnerd.policy")) // the hosts check the change
		commands = grants(registers.Operators(), key, host, string(policy), specs)
		return nil
	})
	if err != nil {
		return exit.Wrap("look up root's key", err)
	}

	for i, command := range commands {
		err := a.Run(ctx, command...)
		if err == nil {
			continue
		}

		err = exit.Wrap("root's cron jobs cannot manage the project yet", err)
		for _, left := range commands[i:] {
			err = exit.WithLine(err, "  On the machine where you ran init, run `"+cmdline.Format("colloid %s", left)+"`.")
		}
		return err
	}
	return nil
}

// rootKey returns the public key with which root's cron jobs sign. It creates the key if root has none.
func rootKey(ctx context.Context, a *client.App) (trust.Key, error) {
	var shown struct{ Key trust.Key }
	show := func() error {
		text, err := asRoot(ctx, a, nil, "trust", "operator", "show", "-o", "json")
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &shown)
	}

	if show() == nil {
		return shown.Key, nil
	}
	if _, err := asRoot(ctx, a, nil, "trust", "operator", "keygen"); err != nil {
		return trust.Key{}, err
	}

	err := show()
	return shown.Key, err
}

// grants returns the commands that give root's key the rights for a project. The roster is empty without signed changes.
func grants(roster []trust.Operator, key trust.Key, host, policy string, specs []*workload.Spec) (commands [][]string) {
	current := trust.Operator{Name: compose.NativeName("root-" + host), Key: key, Role: trust.RoleDeploy}
	if at := slices.IndexFunc(roster, func(o trust.Operator) bool { return o.Key == key }); at >= 0 {
		current = roster[at]
	} else if slices.ContainsFunc(roster, func(o trust.Operator) bool { return o.Name == current.Name }) {
		current.Name = fmt.Sprintf("root-%.8s", key) // the command would replace the key of that name
	}

	wanted := widened(current, specs)
	if len(roster) > 0 && !slices.Equal(addCommand(wanted), addCommand(current)) {
		commands = append(commands, addCommand(wanted))
	}

	// Hosts let the roster's admins run commands everywhere.
	if len(roster) > 0 && wanted.Role == trust.RoleAdmin {
		return commands
	}
	return append(commands, execGrants(policy, wanted, specs[0].Project+"-*")...)
}

// execGrants returns the commands that add a pattern of workloads to an operator's line in the text of runnerd.policy. A key
// may have only one line, and a line without patterns covers all workloads.
func execGrants(policy string, o trust.Operator, pattern string) [][]string {
	// One command replaces the line, so that the cron jobs of other projects never lack it.
	set := func(words ...string) [][]string {
		return [][]string{{"cluster", "policy", "add", "--replace", "runnerd", strings.Join(words, " ")}}
	}

	for line := range strings.Lines(policy) {
		statement, _, _ := strings.Cut(line, "#")
		words := strings.Fields(statement)
		if len(words) < 3 || words[0] != "operator" || words[2] != o.Key.String() {
			continue
		}

		if len(words) == 3 || slices.Contains(words[3:], pattern) {
			return nil
		}
		return set(append(words, pattern)...)
	}
	return set("operator", o.Name, o.Key.String(), pattern)
}

// widened returns an operator with the fewest further rights that let it deploy some specs. Only an admin may deploy some, such as
// a proxy on port 80.
func widened(o trust.Operator, specs []*workload.Spec) trust.Operator {
	if o.Role == trust.RoleAdmin {
		return o
	}

	cover := func(name string) {
		if name != "" && !o.Covers(name) {
			o.Prefixes = with(o.Prefixes, name)
		}
	}

	for _, spec := range specs {
		cover(spec.Project + "-")
		cover(spec.Group)
		for _, v := range spec.Volumes {
			cover(v.Name)
		}
		for _, network := range spec.Networks {
			if network != workload.DefaultNetwork {
				cover(network + "-")
			}
		}

		for _, route := range spec.Ingress {
			o.Hosts = with(o.Hosts, route.Host)
		}
		for _, port := range spec.EachPort() {
			if port.Host != 0 {
				o.Ports = with(o.Ports, port.Host)
			}
		}
		for _, vip := range spec.VIPs {
			o.VIPs = with(o.VIPs, netip.AddrFrom16(vip.Address).Unmap())
		}
	}

	isRefused := func(spec *workload.Spec) bool {
		encoded, err := workload.Encode(spec)
		return err != nil || o.MayDeploy(workload.Key(workload.KindSpread, compose.NativeName(spec.Project+"-x")), encoded) != nil
	}
	if slices.ContainsFunc(specs, isRefused) {
		return trust.Operator{Name: o.Name, Key: o.Key, Role: trust.RoleAdmin}
	}
	return o
}

// with returns a list that has an element, and leaves the given list unchanged.
func with[T comparable](list []T, element T) []T {
	if slices.Contains(list, element) {
		return list
	}
	return append(slices.Clip(list), element)
}

// addCommand returns the command that puts an operator in the roster.
func addCommand(o trust.Operator) []string {
	words := slices.Concat([]string{"trust", "add", o.Name, o.Key.String(), "--role=" + o.Role},
		flags("prefix", o.Prefixes), flags("host", o.Hosts), flags("port", o.Ports), flags("vip", o.VIPs), flags("copy", o.Copies))

	if o.MaxMemory != 0 {
		words = append(words, fmt.Sprint("--max-memory=", o.MaxMemory))
	}
	if o.MaxVolumeSize != 0 {
		words = append(words, fmt.Sprint("--max-volume-size=", o.MaxVolumeSize))
	}
	return words
}

func flags[T any](name string, values []T) (words []string) {
	for _, value := range values {
		words = append(words, fmt.Sprintf("--%s=%v", name, value))
	}
	return words
}
