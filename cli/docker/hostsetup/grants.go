package hostsetup

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// operatorLine is a statement of runnerd's policy that lets a key run commands. Without patterns, it covers all workloads.
type operatorLine struct {
	name, key string
	patterns  []string
}

// operatorLines returns those of this host's policy.
func operatorLines() []operatorLine {
	text, _ := os.ReadFile(filepath.Join(paths.SystemConfigDirectory, "runnerd.policy")) // the hosts check the change
	return operatorLinesIn(text)
}

func operatorLinesIn(policy []byte) (lines []operatorLine) {
	statements, _ := syntax.Parse("runnerd.policy", policy) // the change of an invalid policy fails, and says why
	for _, s := range statements {
		var words []string
		for _, argument := range s.Arguments {
			words = append(words, argument.Text)
		}
		if s.Name == "operator" && len(words) >= 2 {
			lines = append(lines, operatorLine{words[0], strings.ToLower(words[1]), words[2:]})
		}
	}
	return lines
}

// grants returns the commands that give a key the rights for some projects. A new key gets the name. The roster is empty without
// signed changes.
func grants(roster []trust.Operator, key trust.Key, name string, policy []operatorLine, specs []*workload.Spec) (commands [][]string) {
	current := trust.Operator{Name: compose.NativeName(name), Key: key, Role: trust.RoleDeploy}
	hasName := slices.ContainsFunc(roster, func(o trust.Operator) bool { return o.Name == current.Name }) ||
		slices.ContainsFunc(policy, func(line operatorLine) bool { return line.name == current.Name && line.key != key.String() })

	if at := slices.IndexFunc(roster, func(o trust.Operator) bool { return o.Key == key }); at >= 0 {
		current = roster[at]
	} else if hasName {
		current.Name = fmt.Sprintf("%.40s-%.8s", current.Name, key) // the commands would replace the key of that name
	}

	// Hosts let the roster's admins run commands everywhere.
	if current.Role == trust.RoleAdmin {
		return nil
	}

	wanted := current
	var patterns []string
	for _, project := range byProject(specs) {
		patterns = append(patterns, project[0].Project+"-*")
		if wider, err := widened(wanted, project); err == nil {
			wanted = wider
		}
	}

	if len(roster) > 0 && !slices.Equal(addCommand(wanted), addCommand(current)) {
		commands = append(commands, addCommand(wanted))
	}
	return append(commands, execGrants(policy, wanted, patterns)...)
}

// execGrants returns the commands that add some patterns of workloads to an operator's line. A key may have only one line.
func execGrants(policy []operatorLine, o trust.Operator, patterns []string) [][]string {
	line := operatorLine{name: o.Name, key: o.Key.String()}
	if at := slices.IndexFunc(policy, func(other operatorLine) bool { return other.key == line.key }); at >= 0 {
		line = policy[at]
		patterns = slices.DeleteFunc(patterns, func(pattern string) bool { return len(line.patterns) == 0 || slices.Contains(line.patterns, pattern) })
	}
	if len(patterns) == 0 {
		return nil
	}

	statement := "operator"
	for _, word := range slices.Concat([]string{line.name, line.key}, line.patterns, patterns) {
		statement += " " + syntax.Quote(word)
	}

	// One command replaces the line, so that the cron jobs of other projects never lack it.
	return [][]string{{"cluster", "policy", "add", "--replace", "runnerd", statement}}
}

// widened returns a deploy key with the fewest further rights that let it deploy the workloads of one project. It fails if only an
// admin may deploy them, as with a device or the host's network.
func widened(o trust.Operator, specs []*workload.Spec) (trust.Operator, error) {
	for _, spec := range specs {
		o = covering(o, spec)
	}

	for _, spec := range specs {
		encoded, err := workload.Encode(spec.Released())
		if err != nil {
			return o, err
		}
		if err := o.MayDeploy(workload.Key(workload.KindSpread, compose.NativeName(spec.Project+"-x")), encoded); err != nil {
			return o, err
		}
	}
	return o, nil
}

// covering returns a deploy key that also has the names, routes, ports and addresses of a spec.
func covering(o trust.Operator, spec *workload.Spec) trust.Operator {
	cover := func(name string) {
		if name != "" && !o.Covers(name) {
			o.Prefixes = with(o.Prefixes, name)
		}
	}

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
	for _, auth := range spec.AuthServices() {
		cover(auth.Workload)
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

	o.Proxy = o.Proxy || spec.IsProxy()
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
		flags("prefix", o.Prefixes), flags("host", o.Hosts), flags("port", o.Ports), flags("vip", o.VIPs), flags("copy", o.Copies),
		flags("rehearse", o.Rehearses))

	if o.Proxy {
		words = append(words, "--proxy")
	}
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
