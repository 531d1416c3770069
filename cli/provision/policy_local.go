package provision

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
)

// editLocalCell changes the policy of this host, in a cluster that has no context. It writes the file with the operator's own
// rights, and never through meshd.
func (e *policyEdit) editLocalCell(ctx context.Context, a *client.App, isForAll bool) error {
	if !isForAll {
		return exit.Errorf(exit.Usage, "without a context, this command cannot select a host\n"+
			"  Run it on that host, and name no host. Or create a context with `colloid context set`.")
	}

	path, state := localPolicyPath(a, e.policy)
	if path == "" {
		return exit.Errorf(exit.Usage, "cannot tell which file this cell's %s reads\n  %s", e.policy, e.byHand(fileNameOf(e.policy)))
	}
	if filepath.Base(path) != fileNameOf(e.policy) {
		return exit.Errorf(exit.Usage, "this cell was started with a policy file of its own\n  %s", e.byHand(path))
	}

	isWritten, err := e.editLocalFile(ctx, a, path, state)
	if errors.Is(err, os.ErrPermission) {
		return exit.Errorf(exit.Failed, "you may not change %s\n  Repeat the command with sudo. %s", path, e.byHand(path))
	}
	if isWritten {
		nameOtherHosts(a)
	}
	return err
}

// localPolicyPath returns the file that a helper of the selected cell reads, and that cell's directory. The path is "" if only the
// cell's socket is known.
func localPolicyPath(a *client.App, helper string) (path, state string) {
	for _, socket := range a.SocketPaths() {
		if _, err := os.Lstat(socket); errors.Is(err, os.ErrNotExist) {
			continue
		}

		for _, root := range []string{paths.DefaultDirectory(true, a.Variable), paths.DefaultDirectory(false, a.Variable)} {
			if socket != filepath.Join(paths.RunDirectory(root), paths.SocketName) {
				continue
			}
			if root == paths.SystemDirectory && client.ServiceInstalled() {
				return paths.SystemConfigDirectory + "/" + fileNameOf(helper), root
			}

			path, _ := os.Readlink(filepath.Join(root, paths.PolicyLinks, helper)) // missing if the cell lacks that helper
			return path, root
		}
		break
	}
	return "", ""
}

// openLocalFile reads a policy of this host with the operator's own rights.
func openLocalFile(ctx context.Context, a *client.App, path, state string) (*file, error) {
	if err := checkWritable(filepath.Dir(path)); err != nil {
		return nil, err
	}

	program, err := os.Executable()
	if err != nil {
		return nil, err
	}

	// The host's scripts call colloid, which may not be installed.
	here := ssh.Destination{Host: "localhost"}
	m := &machine{app: a, destination: here, login: here.Locally().Share(), configDirectory: filepath.Dir(path), stateDirectory: state}
	m.wrapper = []string{"env", "PATH=" + filepath.Dir(program) + ":" + a.Variable("PATH")}
	return m.open(ctx, filepath.Base(path))
}

// openEverywhere reads a helper's policy from each host that an edit for all hosts would change. All must be reachable.
func openEverywhere(ctx context.Context, a *client.App, helper string) ([]*file, error) {
	target, err := a.Target()
	if err != nil {
		return nil, err
	}

	if target != nil {
		files, unreachable, err := openAll(ctx, a, fileNameOf(helper))
		if len(unreachable) > 0 {
			return nil, unchanged(unreachable...)
		}
		return files, err
	}

	path, state := localPolicyPath(a, helper)
	if path == "" {
		return nil, exit.Errorf(exit.Usage, "found no cluster\n  To create one, run `colloid init localhost`. To use one, run `colloid context set`.")
	}

	f, err := openLocalFile(ctx, a, path, state)
	if errors.Is(err, os.ErrPermission) {
		return nil, exit.Errorf(exit.Failed, "you may not change %s\n  Repeat the command with sudo.", path)
	}
	return []*file{f}, err
}

func (e *policyEdit) editLocalFile(ctx context.Context, a *client.App, path, state string) (isWritten bool, err error) {
	f, err := openLocalFile(ctx, a, path, state)
	if err != nil {
		return false, err
	}
	if err := e.editHostFile(f); err != nil {
		return false, unchanged(f.machine.failure("edit", err).Error())
	}
	return writeEdited(ctx, a, e.consent, []*file{f})
}

// checkWritable creates a directory if it is missing, and fails unless the user can create files in it.
func checkWritable(directory string) error {
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return err
	}

	probe, err := os.CreateTemp(directory, ".probe")
	if err != nil {
		return err
	}
	probe.Close()
	return os.Remove(probe.Name())
}

// byHand says how to make the change without this command.
func (e *policyEdit) byHand(name string) string {
	if len(e.added) == 0 {
		return "To make the change by hand, remove those lines from " + name + " on each host."
	}

	lines := []string{"To make the change by hand, add this to " + name + " on each host:"}
	for _, s := range e.added {
		lines = append(lines, "    "+(&file{name: fileNameOf(e.policy)}).withoutSecrets(s))
	}
	return strings.Join(lines, "\n")
}

// nameOtherHosts says which hosts still have the old policy, if the cluster can tell.
func nameOtherHosts(a *client.App) {
	_ = a.With(func(s *client.Session) error { // policy can be changed while the daemons are down
		status, err := s.Status()
		if err != nil {
			return err
		}

		var others []string
		for _, c := range members(status) {
			if !c.Self {
				others = append(others, c.Hostname)
			}
		}
		if len(others) > 0 {
			a.Talk("warning: each host has its own policy, so repeat the command on %s", strings.Join(others, ", "))
		}
		return nil
	})
}
