package hostsetup

import (
	"context"
	"errors"
	"io/fs"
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
// root has none. The roster is empty without signed changes.
func GrantUpdates(ctx context.Context, a *client.App, roster []trust.Operator, specs []*workload.Spec, rehearses bool) error {
	isGranted, err := MayUpdate(a, roster, specs, rehearses)
	if err != nil || isGranted {
		return err
	}

	key, err := keyOfRoot(ctx, a)
	if err != nil {
		return exit.Wrap("create a key for this host", err)
	}
	wanted, err := withUpdates(entryOf(key, roster), specs, rehearses)
	if err != nil {
		return err
	}

	project, command := specs[0].Project, addCommand(wanted)
	if err := RunQuietly(ctx, a, command); err != nil {
		cause := exit.CauseOf(err)
		if errors.Is(err, fs.ErrNotExist) {
			cause = "root does not have the cluster's root key"
		}
		return exit.Errorf(exit.Failed, "the key %s cannot update %s yet: %s\n"+
			"  In the account that ran init, run `%s`. Then repeat this command.",
			wanted.Name, project, cause, cmdline.Format("colloid %s", command))
	}

	a.Talk("the key %s may now update %s", wanted.Name, project)
	return nil
}

// MayUpdate reports whether GrantUpdates has nothing to do. It changes nothing, and fails if no grant would be enough.
func MayUpdate(a *client.App, roster []trust.Operator, specs []*workload.Spec, rehearses bool) (bool, error) {
	if len(roster) == 0 {
		return true, nil
	}

	var key trust.Key
	if private, err := client.OperatorKey(a); err == nil {
		key = trust.PublicKey(private)
	}

	current := entryOf(key, roster)
	if current.Role == trust.RoleAdmin {
		return true, nil
	}

	wanted, err := withUpdates(current, specs, rehearses)
	return err == nil && slices.Equal(addCommand(wanted), addCommand(current)), err
}

// withUpdates returns a deploy key with the further rights for the updates of one project.
func withUpdates(o trust.Operator, specs []*workload.Spec, rehearses bool) (trust.Operator, error) {
	project := specs[0].Project
	wanted, err := widened(o, specs)
	if err != nil || project == "" {
		return o, exit.Errorf(exit.Failed, "only an admin may deploy these workloads, and root's key on this host is no admin's\n"+
			"  Create a key with `sudo colloid trust operator keygen`, and have it added with `colloid trust add NAME KEY --role admin`.")
	}

	if rehearses {
		wanted.Rehearses = with(wanted.Rehearses, project)
	}
	return wanted, nil
}

// entryOf returns the roster's entry for a key, or else a new one without any rights.
func entryOf(key trust.Key, roster []trust.Operator) trust.Operator {
	if at := slices.IndexFunc(roster, func(o trust.Operator) bool { return o.Key == key }); at >= 0 {
		return roster[at]
	}

	// With the name of another entry, the command would replace that one's key.
	host, _ := os.Hostname() // the rest is a name too
	name := compose.NativeName("updates-" + key.String()[:8] + "-" + host)
	return trust.Operator{Name: name[:min(len(name), 48)], Key: key, Role: trust.RoleDeploy}
}

func keyOfRoot(ctx context.Context, a *client.App) (trust.Key, error) {
	if private, err := client.OperatorKey(a); err == nil {
		return trust.PublicKey(private), nil
	}
	return ensureLinkKey(ctx, a)
}
