package hostsetup

import (
	"context"
	"os"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// GrantUpdates lets root's key, or else the link's, update one project and, if asked to, rehearse that. It creates the link's key if
// root has none.
func GrantUpdates(ctx context.Context, a *client.App, specs []*workload.Spec, rehearses bool) error {
	var roster []trust.Operator
	err := a.With(func(s *client.Session) error {
		registers, err := s.ReadAll()
		if err == nil {
			roster = registers.Operators()
		}
		return err
	})
	if err != nil || len(roster) == 0 {
		return err
	}

	current, err := entryOfRoot(ctx, a, roster)
	if err != nil || current.Role == trust.RoleAdmin {
		return err
	}

	project := specs[0].Project
	wanted, err := widened(current, specs)
	if err != nil || project == "" {
		return exit.Errorf(exit.Failed, "only an admin may deploy these workloads, and root's key on this host is no admin's\n"+
			"  Create a key with `sudo colloid trust operator keygen`, and have it added with `colloid trust add NAME KEY --role admin`.")
	}
	if rehearses {
		wanted.Rehearses = with(wanted.Rehearses, project)
	}

	command := addCommand(wanted)
	if slices.Equal(command, addCommand(current)) {
		return nil
	}
	if err := RunQuietly(ctx, a, command); err != nil {
		err = exit.Wrap("the key "+wanted.Name+" cannot update "+project+" yet", err)
		return exit.WithLine(err, "  On the machine where you ran init, run `"+cmdline.Format("colloid %s", command)+"`. Then repeat this command.")
	}
	return nil
}

// entryOfRoot returns the roster's entry for the key with which root signs, or else a new one without any rights.
func entryOfRoot(ctx context.Context, a *client.App, roster []trust.Operator) (trust.Operator, error) {
	key, err := keyOfRoot(ctx, a)
	if err != nil {
		return trust.Operator{}, exit.Wrap("create a key for this host", err)
	}

	if at := slices.IndexFunc(roster, func(o trust.Operator) bool { return o.Key == key }); at >= 0 {
		return roster[at], nil
	}

	// With the name of another entry, the command would replace that one's key.
	host, _ := os.Hostname() // the rest is a name too
	name := compose.NativeName("updates-" + key.String()[:8] + "-" + host)
	return trust.Operator{Name: name[:min(len(name), 48)], Key: key, Role: trust.RoleDeploy}, nil
}

func keyOfRoot(ctx context.Context, a *client.App) (trust.Key, error) {
	if private, err := client.OperatorKey(a); err == nil {
		return trust.PublicKey(private), nil
	}
	return ensureLinkKey(ctx, a)
}
