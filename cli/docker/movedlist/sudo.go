package movedlist

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/asroot"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
)

// CheckSudo returns an error, with its remedy, if `sudo docker` would reach Docker's own program even with the links installed.
// `sudo docker compose stop` would then succeed, and stop nothing.
func (l Links) CheckSudo(ctx context.Context, root *asroot.Runner) error {
	// Without a secure_path, sudo searches its caller's PATH.
	output, err := root.Output(ctx, "env", "PATH="+asroot.SystemPath, "sudo", "-n", "printenv", "PATH")
	if err != nil {
		return ctx.Err() // the host has no sudo that works
	}
	return l.checkSudoPath(strings.TrimSpace(string(output)))
}

func (l Links) checkSudoPath(securePath string) error {
	directories := filepath.SplitList(securePath)
	isOwn := func(directory string) bool { return filetree.IsSame(directory, l.directory) }
	own := slices.IndexFunc(directories, isOwn)
	if own >= 0 {
		directories = directories[:own]
	}

	earlier := engine.PathsOf("docker", directories)
	at := slices.IndexFunc(earlier, isProgram)
	if at < 0 || l.Intercept(earlier[at]) {
		return nil
	}

	// A script that hides the link is usually a wrapper around it. Warnings names that script.
	if own >= 0 && isScript(earlier[at]) {
		return nil
	}

	setting := fmt.Sprintf(`Defaults secure_path="%s:%s"`, l.directory, securePath)
	return fmt.Errorf("`sudo docker` would run %s, and not Colloid's link %s, so it could not stop or update a moved project\n"+
		"  Make sudo look there first: run `%s`.", earlier[at], l.Docker(), cmdline.Format("echo %s | sudo tee /etc/sudoers.d/colloid", setting))
}

func isScript(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()

	var start [2]byte
	_, err = file.Read(start[:])
	return err == nil && string(start[:]) == "#!"
}
