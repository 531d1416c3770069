package livedir

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
)

var (
	// sharedDirectories have the files of many programs. A directory below them can be live.
	sharedDirectories = strings.Fields("/opt /tmp /var/cache /var/lib /var/local /var/log /var/opt /var/tmp")
	// systemState has what the host needs to boot, to install packages and to trust others, and what Colloid's daemons can read.
	systemState = strings.Fields(`/var/backups /var/cache/apt /var/cache/dnf /var/lib/apt /var/lib/ca-certificates /var/lib/cloud
		/var/lib/dnf /var/lib/dpkg /var/lib/pam /var/lib/polkit-1 /var/lib/rpm /var/lib/selinux /var/lib/sudo /var/lib/systemd /var/log/journal`)
	// engineState has the images and the settings of other containers.
	engineState = strings.Fields("/var/lib/containerd /var/lib/containers /var/lib/docker")

	dockerVolumePattern = regexp.MustCompile(`^(.*/volumes/([^/]+)/_data)(/|$)`)
)

// DockerVolumeAt returns the name and the directory of the volume of Docker in which a path seems to lie, or two empty strings.
func DockerVolumeAt(path string) (name, directory string) {
	if match := dockerVolumePattern.FindStringSubmatch(path); match != nil {
		return match[2], match[1]
	}
	return "", ""
}

// checkPath returns an error for a path that is never live or locked, whoever asks. A locked path must not take the host down or
// keep its operators out, and the cluster chooses the files of a live one.
func (d Directory) checkPath() error {
	isIn := func(directory string) bool { return workload.IsWithin(d.Path, directory) }
	elements := strings.Split(d.Path, "/")
	name, directory := DockerVolumeAt(d.Path)

	switch {
	case hostaccess.IsHome(d.Path) || slices.Contains(elements, ".ssh"):
		return errors.New(d.Path + " may contain the keys or programs of the host's users")
	case slices.Contains(elements, ".git"):
		return errors.New(d.Path + " belongs to git, which runs the hooks that it finds there")
	case workload.IsSystemPath(d.Path) || slices.Contains(sharedDirectories, d.Path) || slices.ContainsFunc(systemState, isIn):
		return errors.New(d.Path + " may contain files of the host's own programs")
	case d.IsReadOnly() && (name != d.DockerVolume || directory != d.Path):
		return errors.New(d.Path + " is not the directory of Docker's volume " + d.DockerVolume)
	case !d.IsReadOnly() && slices.ContainsFunc(engineState, isIn):
		return errors.New(d.Path + " belongs to a container engine")
	}
	return nil
}
