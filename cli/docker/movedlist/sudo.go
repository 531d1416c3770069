package movedlist

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/asroot"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
)

// CheckSudo returns an error, with its remedy, if sudo would reach Docker's own docker or docker-compose even with the links
// installed. `sudo docker compose stop` would then succeed, and stop nothing.
func (l Links) CheckSudo(ctx context.Context, root *asroot.Runner) error {
	// Without a secure_path, sudo searches its caller's PATH.
	output, err := root.Output(ctx, "env", "PATH="+asroot.SystemPath, "sudo", "-n", "printenv", "PATH")
	if err != nil {
		return ctx.Err() // the host has no sudo that works
	}

	for _, name := range l.names {
		if err := l.checkSudoPath(name, strings.TrimSpace(string(output))); err != nil {
			return err
		}
	}
	return nil
}

func (l Links) checkSudoPath(name, securePath string) error {
	directories := filepath.SplitList(securePath)
	isOwn := func(directory string) bool { return filetree.IsSame(directory, l.directory) }
	own := slices.IndexFunc(directories, isOwn)
	if own >= 0 {
		directories = directories[:own]
	}

	earlier := engine.PathsOf(name, directories)
	at := slices.IndexFunc(earlier, isProgram)
	if at < 0 || l.Intercept(earlier[at]) {
		return nil
	}

	// Warnings names a wrapper that hides the link.
	if own >= 0 && isWrapper(earlier[at]) {
		return nil
	}

	setting := fmt.Sprintf(`Defaults secure_path="%s:%s"`, l.directory, securePath)
	return fmt.Errorf("`%s` would run %s, and not Colloid's link %s, so it could not stop or update a moved project\n"+
		"  Make sudo look there first: run `%s`.", cmdline.Format("sudo %s", name), earlier[at], filepath.Join(l.directory, name),
		cmdline.Format("echo %s | sudo tee /etc/sudoers.d/colloid", setting))
}
