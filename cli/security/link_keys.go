package security

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/compose"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// LinkKeys are the keys of the docker link on hosts that are being removed from a cluster. Such a key stays on its host's disk, and
// would keep its rights to the moved projects.
type LinkKeys struct {
	cluster string
	names   []string
	// doubtful has the keys that may belong to a remaining host, because that has the same name.
	doubtful []string
}

// LinkKeysOf returns the keys of some cells. Call it while those are still members.
func LinkKeysOf(s *client.Session, status *api.Status, cells ...string) LinkKeys {
	var leaving, staying []string
	for _, c := range status.Cells {
		if slices.Contains(cells, c.ID) {
			leaving = append(leaving, c.Hostname)
		} else if c.State != api.MemberGone && !c.Revoked {
			staying = append(staying, c.Hostname)
		}
	}

	keys := LinkKeys{cluster: status.Cell.Cluster}
	if len(leaving) == 0 || len(staying) == 0 {
		return keys
	}

	known := keys.deployKeys(s)
	for _, name := range slices.Sorted(maps.Keys(known)) {
		isOn := func(host string) bool { return isLinkOf(host, name, known[name]) }
		switch {
		case !slices.ContainsFunc(leaving, isOn):
		case slices.ContainsFunc(staying, isOn):
			keys.doubtful = append(keys.doubtful, name)
		default:
			keys.names = append(keys.names, name)
		}
	}
	return keys
}

// isLinkOf reports whether a key has the name that a move gives to the link of a host. That name is link-HOST. If another key had
// that name already, the move has appended the first digits of the key.
func isLinkOf(host, name, key string) bool {
	usual := compose.NativeName("link-" + host)
	return name == usual || name == fmt.Sprintf("%.40s-%.8s", usual, key)
}

// deployKeys returns the keys that are no admin's, by name. One that may only run commands is in host policy, but not in the roster.
func (k LinkKeys) deployKeys(s *client.Session) map[string]string {
	keys := map[string]string{}
	for _, text := range k.runnerPolicy(s.App) {
		line, err := clusterfile.ParseStatement(text)
		if err == nil && line.Name == "operator" && len(line.Arguments) >= 2 {
			keys[line.Arguments[0].Text] = strings.ToLower(line.Arguments[1].Text)
		}
	}

	roster, err := s.Read()
	if err != nil {
		s.App.Talk("warning: cannot read the roster, so the key of the host's docker link may stay valid: %v\n"+
			"  Look for link-HOST in `colloid trust show`.", err)
		return keys
	}

	for _, o := range roster.Operators() {
		keys[o.Name] = o.Key.String()
		if o.Role != trust.RoleDeploy {
			delete(keys, o.Name)
		}
	}
	return keys
}

// runnerPolicy returns the statements for runnerd in the cluster file, if the operator has that file.
func (k LinkKeys) runnerPolicy(a *client.App) []string {
	target, err := k.context(a)
	if err != nil {
		return nil
	}

	f, err := clusterfile.Read(target.ClusterFilePath())
	if err != nil || f.Cluster != k.cluster {
		return nil
	}
	return f.Policy["runnerd"]
}

// Remove runs `colloid trust rm` for each key. The cells are gone by then, so a failure only prints that command.
func (k LinkKeys) Remove(ctx context.Context, a *client.App) {
	for _, name := range k.names {
		if err := k.remove(ctx, a, name); err != nil {
			a.Talk("warning: the key %s of the removed host is still valid: %v\n  On the machine with the root key, run `%s`.",
				output.Printable(name), err, cmdline.Format("colloid trust rm %s", name))
			continue
		}
		a.Talk("removed the key %s of that host's docker link", output.Printable(name))
	}

	for _, name := range k.doubtful {
		a.Talk("warning: the key %s stays valid, because another host has the removed host's name\n  If the key is the removed host's, run `%s`.",
			output.Printable(name), cmdline.Format("colloid trust rm %s", name))
	}
}

func (k LinkKeys) remove(ctx context.Context, a *client.App, name string) error {
	target, err := k.context(a)
	if err != nil {
		return err
	}
	if _, err := RootKey(a, target.Root, ""); err != nil {
		return errNoRootKey
	}

	// With --ssh, the command has selected the host that has left.
	defer func(ssh, context string) { a.SSH, a.Context = ssh, context }(a.SSH, a.Context)
	a.SSH, a.Context = "", target.Name
	return a.Run(ctx, "trust", "rm", name)
}

var errNoRootKey = errors.New("removing it needs the cluster's context and its root key")

// context returns the operator's context for the cluster. A command for the local cell has none.
func (k LinkKeys) context(a *client.App) (*client.Context, error) {
	target, err := a.Target()
	if err != nil || target == nil {
		return nil, errNoRootKey
	}
	if target.Name != "" {
		return target, nil
	}

	contexts, err := a.Contexts()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(contexts.All)) {
		if contexts.All[name].Cluster == k.cluster {
			return contexts.All[name], nil
		}
	}
	return nil, errNoRootKey
}
