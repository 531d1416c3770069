// Package debimage builds OCI images for tests from the Debian packages installed on the host.
//
// An image has busybox with all its applets, the requested files at their host paths, and the shared libraries that
// those files need. Layers are uncompressed and are built once per process. The users are root, www-data (33),
// redis (998), postgres (999), app (1000) and nobody.
package debimage

import (
	"archive/tar"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

const searchPath = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Nginx returns an image that runs nginx as root with workers as www-data. http is the content of the configuration's
// http block, such as `server { listen 80; return 200 ok; }`. /etc/nginx/conf.d/*.conf is included as well.
func Nginx(t testing.TB, http string) v1.Image {
	t.Helper()
	conf := "daemon off;\nuser www-data;\npid /run/nginx.pid;\nerror_log stderr;\nevents {}\n" +
		"http {\naccess_log off;\ninclude /etc/nginx/conf.d/*.conf;\n" + http + "\n}\n"
	return Image(t, v1.Config{Cmd: []string{"nginx"}, StopSignal: "SIGQUIT"}, Layer(t, "/usr/sbin/nginx"),
		imagetest.TarWith(t, map[string]string{"etc/nginx/nginx.conf": conf}, directory("etc/nginx/conf.d", 0),
			directory("var/lib/nginx", 0), tar.Header{Name: "etc/nginx/nginx.conf"}))
}

// Redis returns an image that runs redis-server on port 6379 as user redis, with an append-only file in /data.
// It includes redis-cli.
func Redis(t testing.TB) v1.Image {
	t.Helper()
	return Image(t, v1.Config{
		Cmd: strings.Fields("redis-server --protected-mode no --appendonly yes"), User: "redis", WorkingDir: "/data",
	}, Layer(t, "/usr/bin/redis-server", "/usr/bin/redis-cli"), imagetest.Tar(t, directory("data", 998)))
}

const postgresEntrypoint = `#!/bin/sh -e
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	initdb --no-sync --no-locale --auth=trust --wal-segsize=1
	echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c 'listen_addresses=*' -c jit=off -c shared_buffers=16MB "$@"
`

// PostgreSQL returns an image (about 75 MB) that runs PostgreSQL on port 5432 as user postgres and trusts every client.
// It initializes a database below /var/lib/postgresql if there is none, and includes psql, pg_isready and pgbench.
func PostgreSQL(t testing.TB) v1.Image {
	t.Helper()
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if len(servers) == 0 {
		t.Skip("needs the Debian package postgresql")
	}

	root := filepath.Dir(filepath.Dir(servers[len(servers)-1]))
	return postgreSQL(t, root, "/usr/share/postgresql/"+filepath.Base(root), "/usr/share/zoneinfo/UTC")
}

// PostgreSQL17 is like PostgreSQL for the version 17 of conda-forge.
func PostgreSQL17(t testing.TB) v1.Image {
	t.Helper()
	root := Installed(t, "conda/postgresql=17")

	var paths []string
	for pattern := range strings.FieldsSeq("*.* extension/plpgsql* timezonesets tsearch_data zoneinfo/UTC") {
		matches, _ := filepath.Glob(filepath.Join(root, "share", pattern))
		paths = append(paths, matches...)
	}
	return postgreSQL(t, root, paths...)
}

// postgreSQL returns an image with the programs below root, and with further paths.
func postgreSQL(t testing.TB, root string, paths ...string) v1.Image {
	for name := range strings.FieldsSeq("bin/postgres bin/initdb bin/pg_ctl bin/psql bin/pg_isready bin/pgbench " +
		"bin/pg_dump bin/pg_dumpall lib/plpgsql.so lib/dict_snowball.so lib/amcheck.so") {
		paths = append(paths, filepath.Join(root, name))
	}

	const script = "usr/local/bin/start-postgres"
	return Image(t, v1.Config{
		Cmd: []string{"/" + script}, User: "postgres", StopSignal: "SIGINT",
		Env: []string{searchPath + ":" + root + "/bin", "PGDATA=/var/lib/postgresql/data", "PGUSER=postgres", "TZ=UTC"},
	}, Layer(t, paths...), imagetest.TarWith(t, map[string]string{script: postgresEntrypoint},
		directory("var/lib/postgresql", 999), directory("var/lib/postgresql/data", 999),
		directory("var/run/postgresql", 999), tar.Header{Name: script, Mode: 0o755}))
}

// MariaDB returns an image that runs MariaDB without access control, with its data and its socket in /data. It
// includes mariadb and mariadb-dump.
func MariaDB(t testing.TB) v1.Image {
	t.Helper()
	const conf = "[client-server]\nsocket=/data/socket\n[server]\ndatadir=/data\nskip-grant-tables\n" +
		"innodb-use-native-aio=0\ninnodb-log-file-size=8M\ninnodb-buffer-pool-size=32M\n"
	return Image(t, v1.Config{Cmd: []string{"mariadbd"}, User: "app"},
		Layer(t, "/usr/sbin/mariadbd", "/usr/bin/mariadb", "/usr/bin/mariadb-dump", "/usr/share/mysql/english"),
		imagetest.TarWith(t, map[string]string{"etc/my.cnf": conf}, directory("data", 1000), tar.Header{Name: "etc/my.cnf"}))
}

// RabbitMQ returns an image with rabbitmq-server and rabbitmqctl, which keep their data in /data.
func RabbitMQ(t testing.TB) v1.Image {
	t.Helper()
	scripts, _ := filepath.Glob("/usr/lib/rabbitmq/lib/*/sbin")
	if len(scripts) == 0 {
		t.Skip("needs the Debian package rabbitmq-server")
	}

	return Image(t, v1.Config{Cmd: []string{"rabbitmq-server"}, User: "app", Env: []string{
		searchPath + ":/usr/lib/erlang/bin:" + scripts[0], "HOME=/data", "RABBITMQ_MNESIA_BASE=/data/mnesia",
		"RABBITMQ_LOG_BASE=/tmp", "LANG=C.UTF-8", "ELIXIR_ERL_OPTIONS=+fnu",
	}}, Layer(t, "/usr/lib/erlang", "/usr/lib/rabbitmq/lib", "/usr/bin/env"), imagetest.Tar(t, directory("data", 1000)))
}

// Etcd returns an image with etcd and etcdctl.
func Etcd(t testing.TB) v1.Image {
	t.Helper()
	return Image(t, v1.Config{Cmd: []string{"etcd"}}, Layer(t, "/usr/bin/etcd", "/usr/bin/etcdctl"))
}

const wordpressConfig = `<?php
foreach (['HOST', 'NAME', 'USER', 'PASSWORD'] as $name) {
	define("DB_$name", getenv("WORDPRESS_DB_$name"));
}
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
`

// WordPress returns an image that serves /usr/share/wordpress on port 80, with PHP's own web server. Like the official
// image, it reads WORDPRESS_DB_HOST, _NAME, _USER and _PASSWORD.
func WordPress(t testing.TB) v1.Image {
	t.Helper()
	const root = "/usr/share/wordpress"
	paths := []string{root, "/usr/bin/php", "/usr/share/zoneinfo/UTC"}
	command := []string{"php", "-n", "-S", "0.0.0.0:80", "-t", root}

	for _, extension := range []string{"mysqlnd", "mysqli", "ctype"} {
		files, _ := filepath.Glob("/usr/lib/php/*/" + extension + ".so")
		if len(files) == 0 {
			t.Skip("needs the Debian packages php-cli and php-mysql")
		}
		paths = append(paths, files[len(files)-1])
		command = append(command, "-d", "extension="+extension)
	}

	config := root[1:] + "/wp-config.php"
	return Image(t, v1.Config{Cmd: command, User: "www-data", Env: []string{searchPath, "PHP_CLI_SERVER_WORKERS=3"}},
		Layer(t, paths...), imagetest.TarWith(t, map[string]string{config: wordpressConfig}, tar.Header{Name: config}))
}

// Image returns an image of the busybox base layer and the given layers. An empty config.Env gets a default PATH.
func Image(t testing.TB, config v1.Config, layers ...[]byte) v1.Image {
	t.Helper()
	if config.Env == nil {
		config.Env = []string{searchPath}
	}
	return imagetest.Image(t, runtime.GOARCH, config, append([][]byte{base(t)}, layers...)...)
}

func directory(name string, owner int) tar.Header {
	return tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Uid: owner, Gid: owner}
}

var cache sync.Map // key -> layer

func cached(key string, build func() []byte) []byte {
	layer, ok := cache.Load(key)
	if !ok {
		layer, _ = cache.LoadOrStore(key, build())
	}
	return layer.([]byte)
}

func base(t testing.TB) []byte {
	return cached("base", func() []byte {
		binary, _ := os.ReadFile("/bin/busybox")
		applets, err := exec.Command("/bin/busybox", "--list").Output()
		if err != nil || !imagetest.HasShell() {
			t.Skip("needs the Debian package busybox-static")
		}

		content := map[string]string{"bin/busybox": string(binary)}
		for user := range strings.FieldsSeq("root:0 www-data:33 redis:998 postgres:999 app:1000 nobody:65534") {
			name, id, _ := strings.Cut(user, ":")
			content["etc/passwd"] += name + ":x:" + id + ":" + id + "::/:/bin/sh\n"
			content["etc/group"] += name + ":x:" + id + ":\n"
		}

		var entries []tar.Header
		for name := range strings.FieldsSeq(". bin dev etc proc run sys var") {
			entries = append(entries, directory(name, 0))
		}

		entries = append(entries, tar.Header{Typeflag: tar.TypeDir, Name: "tmp/", Mode: 0o1777},
			tar.Header{Name: "bin/busybox", Mode: 0o755}, tar.Header{Name: "etc/passwd"}, tar.Header{Name: "etc/group"})
		for applet := range strings.FieldsSeq(string(applets)) {
			if applet != "busybox" {
				entries = append(entries, tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + applet, Linkname: "busybox"})
			}
		}

		return imagetest.TarWith(t, content, entries...)
	})
}

// Layer returns a layer with the given host files and directory trees and their shared libraries. Symbolic links
// become copies. It skips the test if a path does not exist.
func Layer(t testing.TB, paths ...string) []byte {
	t.Helper()
	return cached(strings.Join(paths, " "), func() []byte {
		content, err := testenv.ReadWithLibraries(paths...)
		if err != nil {
			t.Skipf("needs a Debian package: %v", err)
		}

		var entries []tar.Header
		for _, name := range slices.Sorted(maps.Keys(content)) {
			entries = append(entries, tar.Header{Name: name, Mode: 0o755})
		}

		return imagetest.TarWith(t, content, entries...)
	})
}
