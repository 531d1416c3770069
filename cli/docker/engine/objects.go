package engine

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Labels of Docker's objects.
const (
	LabelProject   = "com.docker.compose.project"
	LabelService   = "com.docker.compose.service"
	LabelNumber    = "com.docker.compose.container-number"
	LabelOneOff    = "com.docker.compose.oneoff"
	LabelDirectory = "com.docker.compose.project.working_dir"
	LabelFiles     = "com.docker.compose.project.config_files"     // separated by commas
	LabelEnvFiles  = "com.docker.compose.project.environment_file" // likewise
	labelImage     = "com.docker.compose.image"                    // the image's ID, or its manifest's digest since Compose 5.4

	// LabelPlaceholder has the name of the moved project for which a container keeps a name.
	LabelPlaceholder = "net.colloid.moved"
)

// Container is a part of the output of `docker container inspect`.
type Container struct {
	ID      string
	Name    string // without Docker's leading slash
	Image   string // the ID
	Created string // as in RFC 3339
	Config  struct {
		Image  string // the name
		Labels map[string]string
		Env    []string
		Cmd    []string
	}
	State struct {
		Running    bool // also while it is paused or about to be restarted
		Restarting bool
		Health     struct{ Status string }
		Pid        int
		StartedAt  string
	}
	HostConfig struct {
		RestartPolicy RestartPolicy
		AutoRemove    bool
		NetworkMode   string
		PortBindings  map[string][]struct{ HostIP, HostPort string } // by PORT/PROTOCOL
		CapAdd        []string
		Devices       []struct{ PathOnHost string }
		Sysctls       map[string]string
		LogConfig     struct {
			Type   string
			Config map[string]string
		}
	}
	ImageManifestDescriptor struct{ Digest string } // with containerd's store, since Docker 28
	Mounts                  []Mount
	NetworkSettings         struct {
		Networks map[string]struct{ IPAddress, GlobalIPv6Address string }
		Ports    map[string][]struct{ HostIP, HostPort string } // like PortBindings, but as bound
	}

	IsDamaged bool // Docker cannot describe it, so only its ID, its name, its project and whether it runs are known
}

// Service returns the name of the container's Compose service, or "".
func (c Container) Service() string { return c.Config.Labels[LabelService] }

// Manifest returns the digest of the manifest that the container runs, as far as Docker tells. Otherwise it is the ID of the image.
func (c Container) Manifest() string {
	return cmp.Or(c.ImageManifestDescriptor.Digest, c.Config.Labels[labelImage], c.Image)
}

// IsOneOff reports whether `docker compose run` has made the container.
func (c Container) IsOneOff() bool { return strings.EqualFold(c.Config.Labels[LabelOneOff], "true") }

// RestartPolicy says when Docker starts a container again.
type RestartPolicy struct {
	Name              string
	MaximumRetryCount int
}

// Restarts reports whether Docker may start the container by itself.
func (p RestartPolicy) Restarts() bool { return p.Name != "" && p.Name != "no" }

// String returns the value of Docker's --restart.
func (p RestartPolicy) String() string {
	if p.MaximumRetryCount > 0 {
		return fmt.Sprint(p.Name, ":", p.MaximumRetryCount)
	}
	return cmp.Or(p.Name, "no")
}

// Mount is a volume, a bind mount or a tmpfs of a container.
type Mount struct {
	Type        string
	Name        string // of a volume
	Source      string
	Destination string
	Propagation string
	RW          bool
}

// SeesNewMounts reports whether the container gets what the host mounts below the source later.
func (m Mount) SeesNewMounts() bool {
	return strings.HasSuffix(m.Propagation, "slave") || strings.HasSuffix(m.Propagation, "shared")
}

// Volume is a part of the output of `docker volume inspect`.
type Volume struct {
	Name, Driver, Mountpoint string
	Labels, Options          map[string]string
}

// Path returns the directory that has the volume's files while no container runs, or "" if there is none.
func (v Volume) Path() string {
	options := strings.Split(v.Options["o"], ",")
	switch {
	case v.Driver != "local":
		return ""
	case v.Options["device"] == "":
		return v.Mountpoint
	case slices.Contains(options, "bind") || slices.Contains(options, "rbind"):
		return filepath.Clean(v.Options["device"])
	}
	return ""
}

var anonymousName = regexp.MustCompile(`^[0-9a-f]{64}$`)

// IsAnonymous reports whether Docker has made up the name of a volume.
func IsAnonymous(volume string) bool { return anonymousName.MatchString(volume) }

// Image is a part of the output of `docker image inspect`.
type Image struct {
	ID, Architecture string
	RepoTags         []string
	RepoDigests      []string                        // REPOSITORY@DIGEST
	Metadata         struct{ LastTagTime time.Time } // zero for an image that the classic store has only pulled
	Config           struct {
		Labels  map[string]string
		Volumes map[string]struct{}
		Env     []string
		Cmd     []string
	}
}

// Inventory is all that Docker has, also for other projects.
type Inventory struct {
	Containers []Container
	Volumes    map[string]Volume // by name
}

// Info is a part of the output of `docker info`.
type Info struct {
	DockerRootDir   string
	SecurityOptions []string
	DriverStatus    [][2]string
	RegistryConfig  struct {
		IndexConfigs          map[string]struct{ Secure bool }
		InsecureRegistryCIDRs []netip.Prefix
	}
}

// IsInsecure reports whether Docker may use plain HTTP for a registry. It resolves no name but localhost.
func (i Info) IsInsecure(registry string) bool {
	if index, isListed := i.RegistryConfig.IndexConfigs[registry]; isListed {
		return !index.Secure
	}

	host := (&url.URL{Host: registry}).Hostname()
	address, _ := netip.ParseAddr(host) // no prefix contains an invalid address
	return host == "localhost" || slices.ContainsFunc(i.RegistryConfig.InsecureRegistryCIDRs, func(p netip.Prefix) bool { return p.Contains(address) })
}

// HasContainerdStore reports whether Docker keeps its images in containerd, which is the default since Docker 29.
func (i Info) HasContainerdStore() bool {
	return slices.Contains(i.DriverStatus, [2]string{"driver-type", "io.containerd.snapshotter.v1"})
}

// RemapsUsers reports whether the files of volumes have other owners than their containers see.
func (i Info) RemapsUsers() bool {
	return slices.Contains(i.SecurityOptions, "name=rootless") || slices.Contains(i.SecurityOptions, "name=userns")
}
