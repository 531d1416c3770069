package provision

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/security"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
)

// RecoverCommand returns `colloid trust recover`.
func RecoverCommand(a *client.App) *cobra.Command {
	var o options
	var lost []string
	command := &cobra.Command{
		Use:   "recover",
		Short: "Regain control over SSH after the root key was lost or stolen",
		Long: `Creates a new root key on this machine, makes you an admin, and pins the key on every host of the cluster file. It
needs no earlier key, only root access over SSH. Nothing restarts, and all operators keep their access unless you
name them with --remove. The command signs only those changes again that were valid under the old root key.

Afterwards, commit the cluster file. The other operators then run "colloid context set" again.`,
		Example: "  colloid trust recover --remove anna",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "root-key", Result: "replaced"},
		}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			c, err := openChange(command.Context(), a, o)
			if err != nil {
				return err
			}
			return c.regainControl(command.Context(), lost)
		},
	}

	command.Flags().StringSliceVar(&lost, "remove", nil, "`OPERATOR` whose key was lost; may be repeated")
	o.consent.register(command)
	return command
}

func (c *change) regainControl(ctx context.Context, lost []string) error {
	if c.file.Root.IsZero() {
		return exit.Errorf(exit.Failed, "%w", client.ErrNoTrust)
	}

	c.roster.isRecovery = true
	if c.hasRecovered(lost) {
		c.app.Talk("this machine has the root key, and no other key is to be removed; checking that all hosts pin it")
		if err := security.RepeatReview(c.app, c.file.Root); err != nil {
			return err
		}
		return c.apply(ctx)
	}

	previous, session, err := c.verifiedState()
	if err != nil {
		return err
	}

	for _, name := range lost {
		c.file.RemoveOperator(name)
		if _, wasListed := c.file.Removed[name]; !wasListed {
			return exit.Errorf(exit.Usage, "the cluster file has no operator %.80q", name)
		}
	}

	// A thief of the root key can add to the roster, and the file can list a removed key. Only those in both stay.
	c.file.Operators = slices.DeleteFunc(c.file.Operators, func(o clusterfile.Operator) bool {
		return !hasOperator(previous.Operators(), o.Operator)
	})
	if err := c.enrol(); err != nil {
		return err
	}

	c.roster.added = c.file.Roster()
	for _, o := range previous.Operators() {
		if !hasOperator(c.roster.added, o) {
			c.roster.removed = append(c.roster.removed, o.Name)
		}
	}
	if previous.Controlled() {
		c.risks = append(c.risks, "this disables the control plane until `colloid cluster control init`")
	}

	// The new roster has no effect until a host pins its key, so an interrupt before that only leaves the removed keys
	// locked out. That comes first, because signing everything again takes time and room, which they could use up.
	c.prepare = func() error {
		security.DisableFormer(session, previous, c.file.Roster())
		c.writeLogins(ctx)
		return security.BeginTrust(session, c.newRoot, c.file.Roster(), previous)
	}
	if err := c.apply(ctx); err != nil || c.dryRun {
		return err
	}

	c.app.Data("all hosts pin the new root key: commit %s, and remove a lost machine's SSH key from the hosts", c.path)
	return nil
}

// writeLogins writes the relay's SSH keys ahead of the other files. Unlike disabling a key, that needs no root key.
func (c *change) writeLogins(ctx context.Context) {
	for _, h := range c.planned() {
		logins := h.files[slices.IndexFunc(h.files, func(f *file) bool { return f.name == loginsPath })]
		if err := h.writeFiles(ctx, []*file{logins}); err != nil {
			c.app.Talk("warning: %v", err) // no host may prevent the recovery
			continue
		}
		logins.old = logins.text
	}
}

// hasRecovered reports whether an earlier run of the same command has saved its root key, so that only pins may be left.
func (c *change) hasRecovered(lost []string) bool {
	_, rootErr := security.RootKey(c.app, c.file.Root, "")
	key, keyErr := client.OperatorKey(c.app)
	if rootErr != nil || keyErr != nil || c.file.Operator(trust.PublicKey(key)) == nil {
		return false
	}

	// A removed operator knows the root key of that time, so the removal is complete only under another one.
	if len(lost) > 0 {
		return !slices.ContainsFunc(lost, func(name string) bool {
			knownRoot, wasRemoved := c.file.Removed[name]
			isListed := hasName(c.file.Roster(), name) && c.file.Operator(trust.PublicKey(key)).Name != name
			return isListed || !wasRemoved || knownRoot == c.file.Root
		})
	}

	for _, h := range c.hosts {
		if h.err == nil && !h.pinnedRoot().IsZero() && h.pinnedRoot() != c.file.Root {
			return true
		}
	}
	return false
}

// verifiedState returns the statements that lead to the file's root key, and a session for storing new ones. It asks
// every member, so that no single one can hide a revision or a revocation.
func (c *change) verifiedState() (*verify.Verified, *client.Session, error) {
	if c.seed == nil {
		return nil, nil, c.seedErr
	}

	var views []*trust.View
	for _, entry := range c.file.Hosts {
		if !c.runsItsCell(entry) {
			continue
		}

		// No host may be able to prevent the recovery.
		view, err := c.hosts[entry].trustView()
		if err != nil {
			c.app.Talk("warning: %v; changes that only this host has are not signed again", err)
			continue
		}
		views = append(views, view)
	}

	verified := verify.Views(c.file.Root, "", views)
	if verified.Epoch == 0 || verified.Cluster.String() != c.file.Cluster {
		return nil, nil, unchanged("no host that you can log in to as root has a roster from the root key in " + c.path)
	}
	return verified, c.seed.session, nil
}

func (h *plannedHost) trustView() (*trust.View, error) {
	session, _, err := h.connect()
	if err != nil {
		return nil, err
	}
	defer session.Close()

	return session.TrustView("")
}
