package e2e

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
)

// dockerPackages are Debian's packages of the Docker engine.
var dockerPackages = []string{"docker.io", "iptables"}

// imageStore is a way in which Docker keeps images, with a Debian whose engine offers it.
type imageStore struct {
	name     string
	release  string
	packages []string
	settings string // the members that daemon.json needs, each after a comma
}

var (
	// classicStore identifies an image by its configuration, and keeps it for as long as a container uses it.
	classicStore = imageStore{name: "classic", packages: dockerPackages}

	// containerdStore is the default since Docker 29. It identifies an image by its manifest or index, and a build can drop the image
	// of a running container. Debian 13 also keeps /tmp in memory.
	containerdStore = imageStore{
		name: "containerd", release: "trixie", packages: []string{"docker.io", "docker-cli", "docker-buildx", "iptables"},
		settings: `, "features": {"containerd-snapshotter": true}`,
	}
)

// onBothStores runs a parallel test once for each image store, on a host that startDockerHostWith has started.
func onBothStores(t *testing.T, run func(*testing.T, dockerHost)) {
	t.Helper()
	stores := []imageStore{classicStore, containerdStore}
	for _, store := range stores {
		needDockerHostWith(t, store)
	}

	t.Parallel()
	for _, store := range stores {
		t.Run(store.name, func(t *testing.T) {
			t.Parallel()
			run(t, startDockerHostWith(t, store))
		})
	}
}

// dockerHost is a host with systemd, a running Docker engine and Compose v2. Its user admin has sudo, and is not in the group
// docker. Docker keeps its data in dockerDataRoot.
type dockerHost struct {
	hostsFixture
	*cluster.Host
	store imageStore
}

// dockerDataRoot is not Docker's default.
const dockerDataRoot = "/srv/docker"

// needDockerHost is like needHosts.
func needDockerHost(t *testing.T) {
	t.Helper()
	needDockerHostWith(t, classicStore)
}

func needDockerHostWith(t *testing.T, store imageStore) {
	t.Helper()
	needHosts(t)
	if dockerd.ComposePath() == "" {
		t.Skip("needs Compose v2: run .ci/install .ci/packages-full")
	}
	if _, err := cluster.HostImageOf(t.Context(), store.release, store.packages...); err != nil {
		t.Fatal(err)
	}
}

// startDockerHost boots a host, and installs Colloid's package there. The host is not yet a cluster; see initCluster.
func startDockerHost(t *testing.T) dockerHost {
	t.Helper()
	return startDockerHostWith(t, classicStore)
}

func startDockerHostWith(t *testing.T, store imageStore) dockerHost {
	t.Helper()
	return startDockerHostAmong(t, store, 1)
}

// startDockerHostAmong boots some hosts, and returns the first. The others are left as they are.
func startDockerHostAmong(t *testing.T, store imageStore, count int) dockerHost {
	t.Helper()
	return setUpDockerHost(startHostsWith(t, cluster.HostsOptions{Hosts: count, Release: store.release, Packages: store.packages}), store)
}

// setUpDockerHost configures Docker on the first host, which has the store's packages, and installs Colloid's package there.
func setUpDockerHost(f hostsFixture, store imageStore) dockerHost {
	f.t.Helper()
	h := dockerHost{f, f.host(1), store}

	const plugin = "/usr/libexec/docker/cli-plugins/docker-compose"
	f.shell("ssh root@host1 'install -D /dev/stdin " + plugin + "' <" + dockerd.ComposePath())
	f.shell("tar -chf - v1 | ssh root@host1 'tar -C /opt -xf -'")
	h.asRoot(`echo '{"data-root": "` + dockerDataRoot + `"` + store.settings + `}' >/etc/docker/daemon.json
		systemctl restart docker; rm -r /var/lib/docker
		sh /opt/v1/install.sh /opt/v1`)
	return h
}

// initCluster makes the host a cluster whose only operator is admin.
func (h dockerHost) initCluster() {
	h.t.Helper()
	h.asAdmin("colloid init localhost")
}

// loadImage gives Docker an image under a name.
func (h dockerHost) loadImage(reference string, image v1.Image) {
	h.t.Helper()
	tag, err := name.NewTag(reference)
	h.check(err)
	h.check(tarball.WriteToFile(h.laptop.path("image.tar"), tag, image))
	h.shell("ssh root@host1 docker load <image.tar")
}

// writeFile creates a file and its directories as admin. A relative path begins in that user's home.
func (h dockerHost) writeFile(path, content string) {
	h.t.Helper()
	h.write("upload", content)
	h.shell("ssh admin@host1 'install -D -m 644 /dev/stdin " + path + "' <upload")
}

// asRoot runs a script that must succeed and print each text. It returns the output and the errors.
func (h dockerHost) asRoot(script string, texts ...string) string {
	h.t.Helper()
	return h.expectAs("root", 0, script, texts...)
}

// admitManyLogins keeps sshd from dropping connections once ten have yet to log in.
func (h dockerHost) admitManyLogins() {
	h.t.Helper()
	h.asRoot("echo MaxStartups 200 >/etc/ssh/sshd_config.d/logins.conf; systemctl restart ssh")
}

// asAdmin is like asRoot for the user admin, in a new login without a terminal.
func (h dockerHost) asAdmin(script string, texts ...string) string {
	h.t.Helper()
	return h.expectAs("admin", 0, script, texts...)
}

// expectAs runs a script as a user, and checks its exit status and that it prints each text.
func (h dockerHost) expectAs(user string, exit int, script string, texts ...string) string {
	h.t.Helper()
	return h.expect(exit, loginAs(user, script), texts...)
}

// loginAs returns the command with which the laptop runs a script on the host.
func loginAs(user, script string) string {
	return "ssh -n " + user + "@host1 'exec 2>&1; set -e\n" + strings.ReplaceAll(script, "'", `'\''`) + "'"
}

// awaitText repeats a script as root until it succeeds and prints a text.
func (h dockerHost) awaitText(script, text string) {
	h.t.Helper()
	h.wait(script+" to print "+text, func(ctx context.Context) error {
		output, err := h.Run(ctx, script)
		if err == nil && !strings.Contains(output, text) {
			return errors.New(output)
		}
		return err
	})
}
