package cluster

import (
	"errors"
	"io"
	"os"
	"slices"
	"syscall"
)

// core lists the packages of the binaries that every cell has.
var core = []string{"./cmd/colloid", "./cmd/meshd", "./cmd/runnerd", "./cmd/runnerd-shim", "./cmd/runnerd-wasm",
	"./cmd/volumed"}

// Appliance lists the packages of all of a cell's binaries, including those that Options.Helpers can select.
var Appliance = slices.Clip(slices.Concat(core, []string{
	// Optional helpers, one per line.
	"./cmd/bpfd",
	"./cmd/consoled",
	"./cmd/gwd",
	"./cmd/edged",
	"./cmd/controld",
	"./cmd/blockd",
	"./cmd/mountd",
	"./cmd/notifyd",
	"./cmd/backup",
}))

// Packages lists the packages of the binaries that the cells need.
func (o Options) Packages() []string {
	packages := slices.Clone(core)
	for _, helper := range o.Helpers {
		packages = append(packages, "./cmd/"+helper)
	}
	return packages
}

// copyProgram installs an executable where every user can run it. It prefers a hard link, because writing 100 MB per
// cluster delays every fsync on the machine.
func copyProgram(from, to string) error {
	if info, err := os.Lstat(from); err == nil && info.Mode() == 0o755 &&
		int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() && os.Link(from, to) == nil {
		return nil
	}

	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()

	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o755)
	if err != nil {
		return err
	}

	_, err = io.Copy(target, source)
	return errors.Join(err, target.Chmod(0o755), target.Close())
}
