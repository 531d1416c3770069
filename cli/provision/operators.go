package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/security"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// rosterChange is the difference between the cluster's roster and the file's operators.
type rosterChange struct {
	removed []string
	added   []trust.Operator // or changed
	current []trust.Operator // the roster, if it could be read

	removesLines bool // see planLostKeys

	requested  string         // the operator whom the command adds or changes
	dismissed  trust.Operator // the one whom it removes; the key is zero unless the roster had that name
	rootFile   string         // --root-key
	isRecovery bool           // the command signs a whole new roster
}

func (r *rosterChange) differences() []string {
	var lines []string
	for _, name := range r.removed {
		lines = append(lines, "- "+name)
	}
	for _, o := range r.added {
		words := slices.Concat([]string{"+", o.Name, o.Key.String(), o.Role}, o.Prefixes, o.Grants())
		lines = append(lines, strings.Join(words, " "))
	}
	return lines
}

func hasName(operators []trust.Operator, name string) bool {
	return slices.ContainsFunc(operators, func(o trust.Operator) bool { return o.Name == name })
}

func hasOperator(operators []trust.Operator, wanted trust.Operator) bool {
	return slices.ContainsFunc(operators, func(o trust.Operator) bool {
		sameRights := o.Role == wanted.Role && slices.Equal(o.Prefixes, wanted.Prefixes) && slices.Equal(o.Grants(), wanted.Grants())
		return o.Name == wanted.Name && o.Key == wanted.Key && sameRights
	})
}

// currentRoster returns the operators that a root key has signed, without the members of the control plane.
func currentRoster(s *client.Session, root trust.Key) ([]trust.Operator, error) {
	verified, err := s.Verify(trust.SubjectRoster)
	if errors.Is(err, client.ErrNoTrust) && root.IsZero() {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if verified.Root != root {
		return nil, fmt.Errorf("%s follows another root key than the cluster file", s.Path)
	}
	return slices.DeleteFunc(verified.Operators(), func(o trust.Operator) bool { return o.Role == trust.RoleControl }), nil
}

// appliedRoster returns the operators of the file that was applied last. Until the operator has confirmed a host, as after a pull, it
// asks the unconfirmed hosts. A forged copy can only take rights away, whereas no copy would give a removed key its rights back.
func (c *change) appliedRoster() (roster []trust.Operator) {
	if c.applied.Cluster != "" {
		return c.applied.Roster()
	}

	for _, h := range c.hosts {
		if h != nil && h.record.file.Cluster == c.file.Cluster {
			roster = append(roster, h.record.file.Roster()...)
		}
	}
	return roster
}

// planLostKeys removes the operator lines of host policy whose keys lose their place among the operators. Such a line lets a key
// run commands and read secrets, whatever the roster says.
func (c *change) planLostKeys() error {
	var lost []string
	for _, o := range slices.Concat(c.appliedRoster(), c.roster.current, []trust.Operator{c.roster.dismissed}) {
		if !o.Key.IsZero() && c.file.Operator(o.Key) == nil {
			lost = append(lost, o.Key.String())
		}
	}

	if len(lost) == 0 && c.roster.dismissed.Name == "" {
		return nil
	}

	edit := &policyEdit{policy: "runnerd", removes: func(s statement) bool {
		if !s.startsWith("operator") || len(s.words) < 3 {
			return false
		}

		isLost := s.words[1] == c.roster.dismissed.Name || slices.Contains(lost, strings.ToLower(s.words[2]))
		c.roster.removesLines = c.roster.removesLines || isLost
		return isLost
	}}
	return edit.editClusterFile(c)
}

// hasOperatorLine reports whether the file or a host has an operator line with a name.
func (c *change) hasOperatorLine(name string) bool {
	for _, entry := range c.file.Hosts {
		text := strings.Join(c.file.Statements(entry, "runnerd"), "\n")
		if h := c.hosts[entry]; h != nil && h.err == nil {
			text += "\n" + h.policyFile("runnerd").text
		}

		statements, _ := parseStatements("", text) // planning reports an invalid policy
		if slices.ContainsFunc(statements, func(s statement) bool { return s.startsWith("operator", name) }) {
			return true
		}
	}
	return false
}

func (c *change) planRoster() error {
	if c.roster.isRecovery || !c.hasMembers() {
		return nil
	}
	if c.file.Root.IsZero() && len(c.file.Operators) > 0 {
		return exit.Errorf(exit.Usage, "the cluster file has operators, but %w", client.ErrNoTrust)
	}

	var current []trust.Operator
	err := c.seedErr
	if err == nil {
		current, err = currentRoster(c.seed.session, c.file.Root)
	}
	if err != nil {
		return c.planWithoutRoster(err)
	}

	c.roster.current = current
	for _, o := range c.file.Roster() {
		if !hasOperator(current, o) {
			c.planOperator(o, hasName(current, o.Name))
		}
	}

	for _, o := range current {
		if !hasName(c.file.Roster(), o.Name) {
			c.roster.removed = append(c.roster.removed, o.Name)
			c.risks = append(c.risks, fmt.Sprintf("this removes operator %s, who is not in the cluster file", o.Name))
		}
	}

	// The root key is needed only to sign a new roster. Asking for it here fails the command before any host has
	// changed.
	if len(c.roster.differences()) == 0 || c.dryRun {
		return nil
	}
	if err := c.checkUnrequested(); err != nil {
		return err
	}

	_, err = security.RootKey(c.app, c.file.Root, c.roster.rootFile)
	return err
}

// checkUnrequested keeps a command that is about something else from signing an edit of the file's operators, which
// anyone who can change the repository may have made.
func (c *change) checkUnrequested() error {
	if c.isExact {
		return nil
	}

	for _, o := range c.roster.added {
		if o.Name != c.roster.requested {
			return unchanged(fmt.Sprintf("%s has a key or role for operator %s that the roster lacks\n"+
				"  Remove that entry, or first review and sign it with `colloid cluster apply`.", c.path, o.Name))
		}
	}

	for _, name := range c.roster.removed {
		if _, wasRemoved := c.file.Removed[name]; !wasRemoved {
			return unchanged(fmt.Sprintf("%s lacks operator %s\n"+
				"  Update the file with `colloid cluster pull`, or first remove that operator with `colloid cluster apply`.", c.path, name))
		}
	}

	return nil
}

// planWithoutRoster lets host policy be repaired while the roster cannot be read, unless the operators have changed.
func (c *change) planWithoutRoster(cause error) error {
	isSame := reflect.DeepEqual(c.file.Operators, c.applied.Operators)
	if c.roster.requested != "" || !isSame {
		return unchanged("cannot change the operators: " + cause.Error())
	}

	c.app.Talk("warning: the operators were not checked: %v", cause)
	return nil
}

// planOperator handles an operator of the file whom the roster lacks or, if isListed, has with another key or role.
func (c *change) planOperator(o trust.Operator, isListed bool) {
	// If this entry was applied before, the roster has changed since, and is newer than the file.
	isOutdated := o.Name != c.roster.requested && hasOperator(c.appliedRoster(), o)
	if isOutdated && !isListed {
		c.app.Talk("operator %s was removed from the roster, and is now removed from the cluster file too", o.Name)
		c.file.RemoveOperator(o.Name)
		return
	}

	if isOutdated {
		c.risks = append(c.risks, fmt.Sprintf("this brings back an earlier key or role of operator %s", o.Name))
	}
	c.roster.added = append(c.roster.added, o)
}

func (c *change) publishRoster() error {
	if c.roster.isRecovery || len(c.roster.differences()) == 0 {
		return nil
	}

	root, err := security.RootKey(c.app, c.file.Root, c.roster.rootFile)
	if err != nil {
		return err
	}
	return security.EditOperators(c.seed.session, root, c.roster.removed, c.roster.added)
}

// Team implements security.Team with the cluster file.
type Team struct{ App *client.App }

// IsSelected implements security.Team.
func (t Team) IsSelected() bool { return usesFile(t.App) }

// usesFile reports whether the selected context has, or has had, a cluster file.
func usesFile(a *client.App) bool {
	target, _ := a.Target()
	f, _ := a.ClusterFile()
	return f != nil || (target != nil && target.File != "")
}

// Add implements security.Team.
func (t Team) Add(ctx context.Context, o trust.Operator, rootFile, sshKeyFile string) error {
	if err := o.Check(); err != nil {
		return exit.Errorf(exit.Usage, "%w", err)
	}

	sshKey, err := readSSHKey(t.App, sshKeyFile)
	if err != nil {
		return err
	}

	// The roster reaches a host that is down through the cluster, but an SSH key does not.
	c, err := openChange(ctx, t.App, options{toleratesMissed: sshKey == ""})
	if err != nil {
		return err
	}

	if previous := c.file.Operator(o.Key); previous != nil {
		sshKey = cmp.Or(sshKey, previous.SSHKey)
	}
	if sshKey == "" && o.Role == trust.RoleDeploy {
		t.App.Talk("warning: without --ssh-key, %s has no login, which suits a cron job on a host\n"+
			"  For use from another machine, repeat the command with --ssh-key. Any other login could read all projects.", o.Name)
	}

	if o.Role == trust.RoleDeploy && c.seed != nil && c.seed.status.Control != nil {
		return exit.Errorf(exit.Failed, "%w", client.ErrConfinedControl)
	}

	added := clusterfile.Operator{Operator: o, SSHKey: sshKey}
	index := slices.IndexFunc(c.file.Operators, func(other clusterfile.Operator) bool { return other.Name == o.Name })
	if index >= 0 {
		c.file.Operators[index] = added
	} else {
		c.file.Operators = append(c.file.Operators, added)
	}

	c.roster.requested, c.roster.rootFile = o.Name, rootFile
	return c.apply(ctx)
}

// readSSHKey returns the public key in a file, or "" if path is empty.
func readSSHKey(a *client.App, path string) (string, error) {
	if path == "" {
		return "", nil
	}

	text, err := a.ReadInput(path)
	if err != nil {
		return "", err
	}

	key, err := clusterfile.ParseSSHKey(string(text))
	if err != nil {
		return "", exit.Errorf(exit.Usage, "%s: %w", path, err)
	}
	return key, nil
}

// Remove implements security.Team. The roster changes first, because that must not wait for a current file or for a
// host that is down, and it disables the SSH key too.
func (t Team) Remove(ctx context.Context, name, rootFile string) error {
	key, err := t.removeFromRoster(name, rootFile)
	if err != nil {
		return err
	}

	wasListed := !key.IsZero()
	c, err := openChange(ctx, t.App, options{toleratesMissed: true})
	if err != nil {
		return exit.WithLine(err, "  "+security.OperatorLineRemains(name))
	}

	// Other edits of the file would be applied too, and the operator has not agreed to those yet.
	if wasListed {
		c.done = name + " is no longer an operator"
		c.onlyCompletes = c.file.String() == c.applied.String()
	}

	c.file.RemoveOperator(name)
	_, wasInFile := c.file.Removed[name]
	wasOnRoster := wasListed || wasInFile || hasName(c.applied.Roster(), name)
	if !wasOnRoster && !c.hasOperatorLine(name) {
		return exit.Errorf(exit.Failed, "operator %.80q not found\n  List the operators with `colloid trust show`.", name)
	}

	c.roster.rootFile = rootFile
	c.roster.dismissed = trust.Operator{Name: name, Key: key}
	if err := c.apply(ctx); err != nil {
		return exit.WithLine(err, "  "+security.OperatorLineRemains(name))
	}
	return nil
}

// CheckOperatorLines implements security.Team.
func (t Team) CheckOperatorLines(ctx context.Context, removed trust.Operator) error {
	policies, isComplete := readRunnerPolicies(ctx, t.App)

	var remaining []string
	for _, host := range slices.Sorted(maps.Keys(policies)) {
		statements, err := parseStatements("", policies[host])
		isComplete = isComplete && err == nil

		for _, s := range statements {
			if !s.startsWith("operator") || len(s.words) < 3 {
				continue
			}
			if s.words[1] == removed.Name || strings.EqualFold(s.words[2], removed.Key.String()) {
				remedy := cmdline.Format("colloid cluster policy rm runnerd %s", "operator "+s.words[1])
				remaining = append(remaining, fmt.Sprintf("  Remove the line on %s with `%s`.", host, remedy))
			}
		}
	}

	if len(remaining) > 0 {
		return exit.Errorf(exit.Failed, "%s has left the roster, but can still run commands and read secrets, because runnerd.policy "+
			"has an operator line for it\n%s", removed.Name, strings.Join(remaining, "\n"))
	}
	if !isComplete {
		return exit.Errorf(exit.Failed, "%s has left the roster, but this command cannot read the policy of every host\n  %s",
			removed.Name, security.OperatorLineRemains(removed.Name))
	}
	return ctx.Err()
}

// readRunnerPolicies returns the text of each runnerd.policy that it can read, by host. Without a context, that is only this host's.
func readRunnerPolicies(ctx context.Context, a *client.App) (policies map[string]string, isComplete bool) {
	if target, _ := a.Target(); target == nil {
		path, _ := localPolicyPath(a, "runnerd")
		text, err := os.ReadFile(path)
		isRead := err == nil || errors.Is(err, fs.ErrNotExist)
		return map[string]string{"this host": string(text)}, isRead && isOnlyHost(a)
	}

	files, unreachable, err := openAll(ctx, a, fileNameOf("runnerd"))
	policies = map[string]string{}
	for _, f := range files {
		policies[f.machine.destination.String()] = f.text
	}
	return policies, err == nil && len(unreachable) == 0
}

// isOnlyHost reports whether the cluster is known to have one member.
func isOnlyHost(a *client.App) (isAlone bool) {
	_ = a.With(func(s *client.Session) error { // without an answer, it is not known
		status, err := s.Status()
		isAlone = err == nil && !slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return !c.Self && c.State != api.MemberGone })
		return err
	})
	return isAlone
}

// removeFromRoster returns the key that it has removed, which is zero if the roster lacks the name.
func (t Team) removeFromRoster(name, rootFile string) (key trust.Key, err error) {
	err = t.App.With(func(s *client.Session) error {
		g, err := s.Verify(trust.SubjectRoster)
		if err != nil {
			return err
		}

		listed := slices.Concat(g.Operators(), g.Disabled())
		at := slices.IndexFunc(listed, func(o trust.Operator) bool { return o.Name == name })
		if at < 0 {
			return nil
		}

		root, err := security.RootKey(t.App, g.Root, rootFile)
		if err != nil {
			return err
		}

		key = listed[at].Key
		return security.EditOperators(s, root, []string{name}, nil)
	})

	if !key.IsZero() && err == nil {
		t.App.Talk("%s is no longer an operator. If they can log in to the hosts as any user other than %s, remove that login too.", name, clusterfile.RelayUser)
	}
	return key, err
}

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// enrol makes the operator who runs the command an admin in the file, and gives the file a new root key.
func (c *change) enrol() error {
	key, err := security.EnsureOperatorKey(c.app)
	if err != nil {
		return err
	}

	c.newRoot = security.NewKey()
	c.file.Root = trust.PublicKey(c.newRoot)

	self := trust.Operator{Key: trust.PublicKey(key), Role: trust.RoleAdmin}
	if listed := c.file.Operator(self.Key); listed != nil {
		self.Name = listed.Name
		listed.Operator = self
		return nil
	}

	user := strings.ToLower(cmp.Or(c.app.Variable("USER"), c.app.Variable("USERNAME")))
	self.Name = notInName.ReplaceAllString(fmt.Sprintf("%.40s", user), "-")
	if !workload.ValidName(self.Name) {
		self.Name = "admin"
	}
	if hasName(c.file.Roster(), self.Name) {
		self.Name = fmt.Sprintf("%s-%.8s", self.Name, self.Key)
	}

	c.file.Operators = append(c.file.Operators, clusterfile.Operator{Operator: self})
	return nil
}
