package debimage

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/runnerd/image/imagetest"
)

// The images in this file are typical of self-hosted applications: one container that keeps files in a volume. None of them
// contacts the internet.

// Gitea returns an image that serves HTTP on port 3000 and SSH on 2222, and keeps SQLite and its repositories in /data.
// Variables of the form GITEA__section__KEY go into its configuration at the first start.
func Gitea(t testing.TB) v1.Image {
	const script = `mkdir -p /data/gitea/conf /data/git
if [ ! -s /data/gitea/conf/app.ini ]; then
	{
		printf '[server]\nSTART_SSH_SERVER=true\nSSH_PORT=2222\nOFFLINE_MODE=true\n[repository]\nSCRIPT_TYPE=sh\n'
		printf '[cron.update_checker]\nENABLED=false\n'
		env | sed -n 's/_0X2E_/./g; s/^GITEA__\(.*\)__\(.*\)/[\1]\n\2/p'
	} >/data/gitea/conf/app.ini
	chown -R app: /data
fi
HOME=/data/git exec su -p app -c 'exec gitea web'`

	program := Installed(t, "conda/gitea/bin/gitea")
	environment := []string{searchPath + ":" + filepath.Dir(program), "GITEA_WORK_DIR=/data/gitea", "GITEA_CUSTOM=/data/gitea"}
	return withEntrypoint(t, Image(t, v1.Config{Env: environment}, Layer(t, program, "/usr/bin/git", "/usr/bin/env")), "/data", script)
}

// Syncthing returns an image with its web interface on port 8384, and its data in /var/syncthing.
func Syncthing(t testing.TB) v1.Image {
	const script = `chown app: "$HOME"
if [ ! -s "$HOME/config/config.xml" ]; then
	su -p app -c 'syncthing generate --home "$HOME/config"'
	sed -Ei 's/<((global|local)Announce|relays|nat|crashReporting)Enabled>true/<\1Enabled>false/' "$HOME/config/config.xml"
	chown app: "$HOME/config/config.xml"
fi
exec su -p app -c 'exec syncthing serve --no-browser --home "$HOME/config"'`

	config := v1.Config{Env: []string{searchPath, "HOME=/var/syncthing", "STGUIADDRESS=0.0.0.0:8384", "STNOUPGRADE=1"}}
	return withEntrypoint(t, Image(t, config, Layer(t, "/usr/bin/syncthing")), "/var/syncthing", script)
}

// Mosquitto returns an image that reads /mosquitto/config/mosquitto.conf.
func Mosquitto(t testing.TB) v1.Image {
	const script = "chown -R app: /mosquitto/data\nexec mosquitto -c /mosquitto/config/mosquitto.conf"
	return withEntrypoint(t, Image(t, v1.Config{}, Layer(t, "/usr/sbin/mosquitto")), "/mosquitto/data", script)
}

// NodeRED returns an image that runs as user app on port 1880, and keeps its flows in /data.
func NodeRED(t testing.TB) v1.Image {
	node, modules := Installed(t, "conda/nodejs=26/bin/node"), Installed(t, "npm/node-red@5.0.12/node_modules")
	return Image(t, v1.Config{
		Entrypoint: []string{node, modules + "/node-red/red.js", "--userDir", "/data", "--no-telemetry"},
		User:       "app", Volumes: map[string]struct{}{"/data": {}},
	}, Layer(t, node, modules), imagetest.Tar(t, directory("data", 1000)))
}

// Radicale returns an image of that calendar server, which is written in Python. It listens on port 5232, accepts any
// password, and keeps its files in /data.
func Radicale(t testing.TB) v1.Image {
	const script = `chown -R app: /data
exec su app -c 'exec /usr/bin/radicale --hosts 0.0.0.0:5232 --storage-filesystem-folder /data/collections'`

	interpreter, _ := filepath.EvalSymlinks("/usr/bin/python3") // Layer reports a missing one
	paths := []string{"/usr/bin/python3", "/usr/bin/radicale", "/usr/lib/" + filepath.Base(interpreter)}
	for name := range strings.FieldsSeq("[Rr]adicale* vobject* *dateutil* defusedxml* passlib* pkg_resources six*") {
		matches, _ := filepath.Glob("/usr/lib/python3/dist-packages/" + name)
		paths = append(paths, matches...)
	}

	return withEntrypoint(t, Image(t, v1.Config{}, Layer(t, paths...)), "/data", script)
}

// Installed returns the path of a file that .ci/install has put into the cache, or skips the test.
func Installed(t testing.TB, name string) string {
	t.Helper()
	cache, _ := os.UserCacheDir() // without one, the file is not found
	path := filepath.Join(cache, "colloid", name)
	if _, err := os.Stat(path); err != nil {
		t.Skipf("needs %s: run .ci/install .ci/packages-soak", name)
	}
	return path
}
