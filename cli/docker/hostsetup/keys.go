package hostsetup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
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
	"colloid.net/ipc/api"
)

// hasSystemCell reports whether root's scripts reach the cell of this command. They do not reach one in $COLLOID_DIR.
func hasSystemCell(a *client.App) bool { return a.Variable(paths.EnvironmentDirectory) == "" }

// accounts returns the accounts that get a key in a move: root for its cron jobs, and the person who runs the command through sudo,
// if that person may use Docker. Either can already do anything on this host. Root comes first.
func accounts(a *client.App) []string {
	names := []string{"root"}
	if person := a.Variable("SUDO_USER"); a.Root && slices.Contains(membersOf("docker"), person) {
		names = with(names, person)
	}
	return names
}

// membersOf returns the accounts that a group lists.
func membersOf(group string) []string {
	entry, _ := exec.Command("getent", "group", group).Output() // the group may not exist
	list := entry[bytes.LastIndexByte(entry, ':')+1:]
	return strings.FieldsFunc(string(list), func(r rune) bool { return r == ',' || r == '\n' })
}

// AccountsWithoutKeys returns the other accounts that may use Docker, but not Colloid.
func AccountsWithoutKeys(a *client.App) []string {
	if !hasSystemCell(a) {
		return nil
	}

	served := slices.Concat(accounts(a), membersOf(api.GroupWrite), []string{a.Variable("USER")})
	return slices.DeleteFunc(membersOf("docker"), func(name string) bool { return slices.Contains(served, name) })
}

// DescribeKeys returns the lines of a move's plan about GrantKeys.
func DescribeKeys(a *client.App, specs []*workload.Spec) (lines []string) {
	if !hasSystemCell(a) || len(specs) == 0 {
		return nil
	}

	key := fmt.Sprintf("a key for %s and any project named %s-*", specs[0].WrittenProject(), specs[0].Project)
	switch wanted := widened(trust.Operator{Role: trust.RoleDeploy}, specs); {
	case wanted.Role == trust.RoleAdmin:
		key = "an admin's key, because no narrower key may deploy this project"
	case len(wanted.Prefixes) > 1:
		key += describePrefixes(wanted.Prefixes[1:])
	}

	if !a.Root {
		lines = append(lines, "for its cron jobs, give root on this host "+key)
	}
	for _, person := range accounts(a)[1:] {
		lines = append(lines, "give "+person+" "+key, "add "+person+" to the groups "+api.GroupRead+" and "+api.GroupWrite+
			"; until the next login, that account's docker commands need sudo")
	}
	return lines
}

// describePrefixes names what a key gets besides its project. A deploy key has a network or a volume only through a prefix.
func describePrefixes(prefixes []string) string {
	var names []string
	for _, prefix := range prefixes {
		if project, isProject := strings.CutSuffix(prefix, "-"); isProject {
			names = append(names, project)
		}
		names = append(names, prefix+"*")
	}
	return "\n  The project has a network or a volume with another name, so that key can also deploy the projects " + strings.Join(names, ", ") + "."
}

// GrantKeys lets the host's accounts deploy the workloads of one project, and run commands in them. The error names the
// commands that are left to run.
func GrantKeys(ctx context.Context, a *client.App, specs []*workload.Spec) error {
	if !hasSystemCell(a) || len(specs) == 0 {
		return nil
	}

	var failures []error
	for _, account := range accounts(a) {
		failures = append(failures, grantKey(ctx, a, account, specs))
	}
	return errors.Join(failures...)
}

func grantKey(ctx context.Context, a *client.App, account string, specs []*workload.Spec) error {
	key, err := keyOf(ctx, a, account)
	if err != nil {
		return exit.Wrap("create a key for "+account, err)
	}

	if account != "root" {
		groups := api.GroupRead + "," + api.GroupWrite
		if _, err := a.AsRoot().Output(ctx, "usermod", "--append", "--groups", groups, "--", account); err != nil {
			return exit.Wrap("add "+account+" to the groups "+groups, err)
		}
	}

	var commands [][]string
	err = a.With(func(s *client.Session) error {
		registers, err := s.ReadAll()
		if err != nil {
			return err
		}

		host, _ := os.Hostname()                                                               // the account alone is a name too
		policy, _ := os.ReadFile(filepath.Join(paths.SystemConfigDirectory, "runnerd.policy")) // the hosts check the change
		commands = grants(registers.Operators(), key, account+"-"+host, string(policy), specs)
		return nil
	})
	if err != nil {
		return exit.Wrap("look up the key of "+account, err)
	}

	for i, command := range commands {
		err := runQuietly(ctx, a, command)
		if err == nil {
			continue
		}

		err = exit.Wrap("the scripts of "+account+" cannot manage the project yet", err)
		for _, left := range commands[i:] {
			err = exit.WithLine(err, "  On the machine where you ran init, run `"+cmdline.Format("colloid %s", left)+"`.")
		}
		return err
	}
	return nil
}

// runQuietly runs a command whose effect the move's plan has announced.
func runQuietly(ctx context.Context, a *client.App, command []string) error {
	defer func(shown io.Writer) { a.Errors = shown }(a.Errors)
	a.Errors = io.Discard
	return a.Run(ctx, command...)
}

// keyOf returns the public key with which an account signs. It creates the key if the account has none.
func keyOf(ctx context.Context, a *client.App, account string) (trust.Key, error) {
	operator := func(arguments ...string) ([]byte, error) {
		output, err := a.AsRoot().CLIAs(ctx, account, nil, append([]string{"trust", "operator"}, arguments...)...)
		return output, exit.Wrap(actingAsRoot, err)
	}

	text, err := operator("show", "-o", "json")
	if err != nil {
		if _, err := operator("keygen"); err != nil {
			return trust.Key{}, err
		}
		text, err = operator("show", "-o", "json")
	}
	if err != nil {
		return trust.Key{}, err
	}

	var shown struct{ Key trust.Key }
	err = json.Unmarshal(text, &shown)
	return shown.Key, err
}

// grants returns the commands that give a key the rights for a project. A new key gets the name. The roster is empty without signed changes.
func grants(roster []trust.Operator, key trust.Key, name, policy string, specs []*workload.Spec) (commands [][]string) {
	current := trust.Operator{Name: compose.NativeName(name), Key: key, Role: trust.RoleDeploy}
	if at := slices.IndexFunc(roster, func(o trust.Operator) bool { return o.Key == key }); at >= 0 {
		current = roster[at]
	} else if slices.ContainsFunc(roster, func(o trust.Operator) bool { return o.Name == current.Name }) {
		current.Name = fmt.Sprintf("%.40s-%.8s", current.Name, key) // the command would replace the key of that name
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
