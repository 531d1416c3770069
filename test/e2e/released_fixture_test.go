package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
	"colloid.net/test/dockerd"
)

// needRelease is like needHosts, and returns the directory with the packages and the CLI of a released commit.
func needRelease(t *testing.T, release compat.Release) string {
	t.Helper()
	release.Need(t)
	needHosts(t)

	directory, err := cluster.ReleaseOfCommit(t.Context(), release.Commit)
	if err != nil {
		t.Fatal(err)
	}
	return directory
}

// upgraded is a set of hosts that begin with a released version. Root works on the first host, where /opt/old has the
// release, and /opt/new has today's packages and CLI.
type upgraded struct {
	dockerHost
	release  compat.Release
	registry *imagetest.Registry
	private  *imagetest.Registry
	names    *strings.Replacer // puts both registries into a Compose file or a script
}

// startWithRelease boots hosts, and makes the first a cluster of a release. old is the result of needRelease.
func startWithRelease(t *testing.T, release compat.Release, old string, options cluster.HostsOptions) *upgraded {
	t.Helper()
	f := startHostsWith(t, options)
	u := &upgraded{hostsFixture: f, Host: f.host(1), release: release}
	u.registry = u.newRegistry()
	u.private = u.newRegistry()
	u.names = strings.NewReplacer("REGISTRY", u.registry.Host, "PRIVATE", u.private.Host)

	u.check(os.Symlink(old, u.laptop.path("old")))
	u.shell(`mkdir new; cd new; ln -s ../v2/* .; dpkg-deb --fsys-tarfile colloid_*.deb | tar -x --strip-components 3 ./usr/bin/colloid`)
	u.upload("old", "new")
	u.setUp("old")
	return u
}

func (u *upgraded) newRegistry() *imagetest.Registry {
	listener, err := u.cluster.Listen()
	u.check(err)
	return imagetest.NewRegistryOn(u.t, listener, u.cluster.Dial)
}

// upload copies directories from the laptop to /opt on the first host.
func (u *upgraded) upload(directories ...string) {
	u.t.Helper()
	u.shell("tar -chf - --exclude '*controld*' " + strings.Join(directories, " ") + " | ssh root@host1 tar -C /opt -xf -")
}

// setUp installs the packages of a directory in /opt, and creates a cluster that can use the registry.
func (u *upgraded) setUp(packages string) {
	u.t.Helper()
	u.onAll(fmt.Sprintf("echo '%s%s' >/etc/registries.pem", u.registry.CA, u.private.CA))
	u.asRoot(u.names.Replace(`mkdir -p /etc/ssl/certs; cat /etc/registries.pem >>/etc/ssl/certs/ca-certificates.crt
		sh /opt/` + packages + `/install.sh /opt/` + packages + `; colloid init localhost
		colloid cluster policy add runnerd 'registry REGISTRY { private true; ca /etc/registries.pem }' \
			'registry PRIVATE { private true; ca /etc/registries.pem }'`))
}

// allowOtherHosts lets root of the first host log in to the others, and returns those logins.
func (f hostsFixture) allowOtherHosts() (logins []string) {
	f.t.Helper()
	key := f.on(f.host(1), "ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking no >.ssh/config; cat .ssh/id_ed25519.pub")
	for _, h := range f.hosts.All[1:] {
		f.on(h, "echo '"+key+"' >>.ssh/authorized_keys")
		logins = append(logins, "root@"+h.Address.String())
	}
	return logins
}

// logInDocker installs Compose, and gives Docker the only login for the private registry.
func (u *upgraded) logInDocker() {
	u.t.Helper()
	u.private.Wrap(func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, password, _ := r.BasicAuth(); password != "secret" {
				w.Header().Set("WWW-Authenticate", `Basic realm="private"`)
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			next.ServeHTTP(w, r)
		})
	})

	u.shell("ssh root@host1 'install -D /dev/stdin /usr/libexec/docker/cli-plugins/docker-compose' <" + dockerd.ComposePath())
	u.asRoot(u.names.Replace(`install -D /etc/registries.pem /etc/docker/certs.d/PRIVATE/ca.crt
		echo secret | docker login PRIVATE --username anna --password-stdin`))
}

// writeProject creates the Compose file of a project in /srv.
func (u *upgraded) writeProject(project, text string) {
	u.t.Helper()
	u.write("upload", u.names.Replace(text))
	u.shell("ssh root@host1 install -D -m 644 /dev/stdin /srv/" + project + "/compose.yaml <upload")
}

// in runs a script that must succeed and print each text, as root in a project's directory.
func (u *upgraded) in(project, script string, texts ...string) string {
	u.t.Helper()
	return u.asRoot("cd /srv/"+project+"; "+script, texts...)
}

// errorsOnlyOnFailure begins a script whose warnings are no part of its output.
const errorsOnlyOnFailure = `exec 2>/run/errors; trap '[ $? = 0 ] || cat /run/errors' EXIT; `

// awaitWords repeats a script in a project's directory until it prints exactly the given words.
func (u *upgraded) awaitWords(project, script, want string) {
	u.t.Helper()
	u.wait(script, func(ctx context.Context) error {
		output, err := u.Run(ctx, errorsOnlyOnFailure+"cd /srv/"+project+"; "+script)
		if got := strings.Join(strings.Fields(output), " "); err == nil && got != want {
			return errors.New("got " + got + ", want " + want)
		}
		return err
	})
}

// serverProcesses lists the IDs of the containers' main processes on a host.
var serverProcesses = strings.Replace(serverPIDs, "httpd", "httpd,nginx", 1)

// withoutRestart fails if an action replaces a container on any host.
func (u *upgraded) withoutRestart(action func()) {
	u.t.Helper()
	before := u.onAll(serverProcesses)
	if before == "" {
		u.t.Fatal("no container runs")
	}

	action()
	u.same("the containers' processes", u.onAll(serverProcesses), before)
}

// upgradeCommand is the guide's command, with today's CLI.
const upgradeCommand = "/opt/new/colloid cells upgrade --packages /opt/new"
