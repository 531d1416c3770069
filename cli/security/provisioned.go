package security

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
)

// This file has the changes of trust that the commands for provisioned clusters make. Their root key is in the
// configuration directory of the operator who created it.

func rootKeyPath(a *client.App, root trust.Key) (string, error) {
	return a.PrivatePath("roots", fmt.Sprintf("%.16s.key", root))
}

// SaveRootKey stores a new root key where RootKey finds it.
func SaveRootKey(a *client.App, key ed25519.PrivateKey) error {
	path, err := rootKeyPath(a, trust.PublicKey(key))
	if err != nil {
		return err
	}

	a.Talk("creating the cluster's root key in %s", path)
	return writeKey(a, path, key)
}

// RootKey reads the private half of a root key from a file or, if path is empty, from where SaveRootKey has put it.
func RootKey(a *client.App, root trust.Key, path string) (key ed25519.PrivateKey, err error) {
	if path == "" {
		path, err = rootKeyPath(a, root)
	}
	if err != nil {
		return nil, err
	}

	key, err = client.ReadKey(path, "root key", "ask the operator who has it, or replace it with `colloid trust recover`")
	if err == nil && trust.PublicKey(key) != root {
		return nil, errWrongRoot()
	}
	return key, err
}

// BeginTrust publishes the first roster of a root key, and signs the statements of previous again. The roster takes effect
// as each host pins the key.
func BeginTrust(s *client.Session, root ed25519.PrivateKey, operators []trust.Operator, previous *verify.Verified) error {
	g, current, err := prepareFirstRoster(s, previous)
	if err != nil {
		return err
	}
	return publishFirstRoster(g, root, operators, current)
}

// FirstCell is the only member of a new cluster, as the operator has been shown it.
type FirstCell struct {
	Cluster, ID string
	Workloads   []string // the keys of those that it keeps
}

// BeginCluster is like BeginTrust for the unsigned state of a single cell. No other host can confirm that state, so it
// signs only the parts that the operator expects.
func BeginCluster(s *client.Session, root ed25519.PrivateKey, operators []trust.Operator, first FirstCell) error {
	g, reported, err := prepareFirstRoster(s, nil)
	if err != nil {
		return err
	}

	current := slices.DeleteFunc(slices.Clone(reported), func(s *trust.Statement) bool { return !first.accountsFor(s) })
	for _, s := range reported {
		if s.IsWorkload() && len(s.Value) > 0 && !first.accountsFor(s) {
			return exit.Errorf(exit.Failed, "the host also has %.100q\n  Repeat the command to review its workloads.", s.Subject)
		}
	}

	isAdmitted := slices.ContainsFunc(current, func(s *trust.Statement) bool { return s.Subject == trust.PrefixAdmit+first.ID })
	if !isAdmitted || g.Cluster.String() != first.Cluster || g.Cell.String() != first.ID {
		return exit.Errorf(exit.Failed, "%s contradicts itself about its cell or its cluster\n  Reinstall the host.", s.Path)
	}
	return publishFirstRoster(g, root, operators, current)
}

func (c FirstCell) accountsFor(s *trust.Statement) bool {
	switch {
	case s.Subject == trust.PrefixAdmit+c.ID:
		return strings.HasPrefix(hex.EncodeToString(s.Value), c.ID)
	case s.IsWorkload():
		return slices.Contains(c.Workloads, s.Subject)
	case strings.HasPrefix(s.Subject, "volume."): // a removal, which a cell without workloads no longer needs
		return len(c.Workloads) > 0
	}
	return strings.HasPrefix(s.Subject, "cell."+c.ID+".")
}

// DisableFormer disables the operators that a recovery drops, if this machine still has the root key that is being replaced.
func DisableFormer(s *client.Session, previous *verify.Verified, staying []trust.Operator) {
	root, err := RootKey(s.App, previous.Root, "")
	if err != nil {
		return // it was lost
	}

	disablings, err := signDisablings(root, &previous.Store, nextEpoch(previous.Epoch), slices.Concat(staying, previous.Members()))
	if err != nil {
		s.App.Talk("warning: disable the removed keys: %v", err)
	}
	storeDisablings(s, disablings)
}

func publishFirstRoster(g *client.Signer, root ed25519.PrivateKey, operators []trust.Operator, current []*trust.Statement) error {
	s := g.Session
	view := g.Verified
	r, err := signRoster(root, view.Cluster, nextEpoch(view.Epoch), operators, trust.Control{})
	if err != nil {
		return err
	}

	// Pinning discards the old roster, so publishRoster cannot tell whose keys are removed.
	before := view.Clone()
	view.Pin(trust.PublicKey(root))
	if err := publishRoster(g, r, current); err != nil {
		return err
	}

	review := reviewList(before, &view.Store, carriedOver(current, &view.Store))
	for _, line := range review {
		s.App.Talk("%s", line)
	}

	return saveReview(s.App, trust.PublicKey(root), review)
}

func reviewPath(a *client.App, root trust.Key) (string, error) {
	return a.PrivatePath("reviews", fmt.Sprintf("%.16s.txt", root))
}

// saveReview keeps the list of changes to review. The hosts forget who has made them once they pin the new root key.
func saveReview(a *client.App, root trust.Key, lines []string) error {
	if len(lines) == 0 {
		return nil
	}

	path, err := reviewPath(a, root)
	if err != nil {
		return err
	}
	return client.WriteOwnFile(path, []byte(strings.Join(lines, "\n")+"\n"))
}

// RepeatReview prints the changes to review that BeginTrust has listed for a root key on this machine.
func RepeatReview(a *client.App, root trust.Key) error {
	path, err := reviewPath(a, root)
	if err != nil {
		return err
	}

	text, err := os.ReadFile(path)
	if os.IsNotExist(err) {
		return nil
	}

	for line := range strings.Lines(string(text)) {
		a.Talk("%s", strings.TrimSpace(line))
	}
	return err
}

// EditOperators removes operators by name, and then adds or replaces others.
func EditOperators(s *client.Session, root ed25519.PrivateKey, removed []string, added []trust.Operator) error {
	return changeRoster(s, root, func(e *rosterEdit) error {
		for _, name := range removed {
			e.remove(name)
		}
		for _, o := range added {
			if err := e.add(o); err != nil {
				return err
			}
		}
		return nil
	})
}

// Team changes the operators of a cluster that has a cluster file. rootFile and sshKeyFile may be empty.
type Team interface {
	// IsSelected reports whether the command is for such a cluster.
	IsSelected() bool
	Add(ctx context.Context, o trust.Operator, rootFile, sshKeyFile string) error
	Remove(ctx context.Context, name, rootFile string) error

	// CheckOperatorLines is for clusters without a cluster file. It fails if host policy still trusts a removed operator.
	CheckOperatorLines(ctx context.Context, removed trust.Operator) error
}

// forTeam makes a command of withRoster call run instead, if the cluster has a cluster file.
func forTeam(team Team, command *cobra.Command, run func(ctx context.Context, rootFile string, arguments []string) error) {
	direct := command.RunE
	command.RunE = func(_ *cobra.Command, arguments []string) error {
		flags := command.Flags()
		if flags.Changed("roster") || !team.IsSelected() {
			return direct(command, arguments)
		}

		rootFile := ""
		if flags.Changed("root-key") {
			rootFile = flags.Lookup("root-key").Value.String()
		}
		return run(command.Context(), rootFile, arguments)
	}
}

// credentialsOf lists the statements with secrets that the cluster file gives to some cells, without their values.
func credentialsOf(f *clusterfile.File, cells []string) []string {
	var lines []string
	for _, cell := range cells {
		// A host that is no longer listed had at least the policy of all hosts.
		h := cmp.Or(f.HostOf(cell), new(clusterfile.Host))
		for _, policy := range clusterfile.PolicyNames {
			for _, statement := range f.Statements(h, policy) {
				shown, hasSecret := clusterfile.Redact(policy, statement)
				keyword := clusterfile.SettingOf(policy, statement).Keyword
				namesKeyFile := keyword == "ssh_key" || keyword == "certificate"
				if hasSecret || namesKeyFile {
					lines = append(lines, policy+": "+shown)
				}
			}
		}
	}

	slices.Sort(lines)
	return slices.Compact(lines)
}

// warnOfConfinedKeys names the deploy keys that stop working with a control plane.
func warnOfConfinedKeys(a *client.App) {
	f, _ := a.ClusterFile()
	if f == nil {
		return
	}

	for _, o := range f.Operators {
		if o.Role == trust.RoleDeploy && o.SSHKey != "" {
			a.Talk("warning: operator %s: %v", o.Name, client.ErrConfinedControl)
		}
	}
}
