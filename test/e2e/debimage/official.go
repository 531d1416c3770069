package debimage

import (
	"archive/tar"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"colloid.net/runnerd/image/imagetest"
)

// The images in this file behave like Docker's official ones. They declare a VOLUME, and their entrypoint starts as
// root, initializes the volume from variables, takes ownership of it, and changes to another user.

// OfficialMariaDB returns an image that reads MARIADB_DATABASE, MARIADB_USER and MARIADB_PASSWORD.
func OfficialMariaDB(t testing.TB) v1.Image {
	const script = `printf '[server]\nuser=app\ninnodb-use-native-aio=0\ninnodb-log-file-size=8M\nskip-name-resolve\n' >/etc/my.cnf
mkdir -p /run/mysqld
chown app: /var/lib/mysql /run/mysqld
if [ ! -d "/var/lib/mysql/$MARIADB_DATABASE" ]; then
	mariadb-install-db --force --skip-test-db --rpm --datadir=/var/lib/mysql
	mariadbd --bootstrap <<-END
		FLUSH PRIVILEGES;
		GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER IDENTIFIED BY '$MARIADB_PASSWORD';
		CREATE DATABASE $MARIADB_DATABASE;
	END
fi
exec mariadbd`

	tools := Layer(t, "/usr/bin/mariadb-install-db", "/usr/bin/my_print_defaults", "/usr/share/mysql")
	return withEntrypoint(t, MariaDB(t), "/var/lib/mysql", script, tools)
}

const copyWordPress = `if [ ! -e /var/www/html/wp-config.php ]; then
	cp -r /usr/share/wordpress/. /var/www/html
	chown -R www-data: /var/www/html
fi
`

// OfficialWordPress returns an image like WordPress that copies itself to /var/www/html at its first start.
func OfficialWordPress(t testing.TB) v1.Image {
	script := copyWordPress + `exec su -p www-data -c 'exec php -n -S 0.0.0.0:80 -t /var/www/html` + phpOptions("mysqlnd mysqli ctype") + "'"

	return withEntrypoint(t, WordPress(t), "/var/www/html", script)
}

// OfficialWordPressFPM is like OfficialWordPress, but serves FastCGI on port 9000.
func OfficialWordPressFPM(t testing.TB) v1.Image {
	servers, _ := filepath.Glob("/usr/sbin/php-fpm*")
	caches, _ := filepath.Glob("/usr/lib/php/*/opcache.so")
	if len(servers) == 0 || len(caches) == 0 {
		t.Skip("needs the Debian package php-fpm")
	}

	script := copyWordPress + `printf '%s\n' '[global]' error_log=/tmp/fpm.log '[www]' user=www-data listen=9000 pm=static \
	pm.max_children=5 clear_env=no >/etc/fpm.conf
exec ` + servers[0] + " -n -F -O -y /etc/fpm.conf -d display_errors=0 -d zend_extension=opcache" + phpOptions("mysqlnd mysqli ctype")

	return withEntrypoint(t, WordPress(t), "/var/www/html", script, Layer(t, servers[0], caches[0]))
}

// OfficialPostgreSQL returns an image that reads POSTGRES_PASSWORD_FILE, and runs /docker-entrypoint-initdb.d/*.sql once.
func OfficialPostgreSQL(t testing.TB) v1.Image {
	const script = `if [ "$(id -u)" = 0 ]; then
	export PGPASSWORD="$(cat "$POSTGRES_PASSWORD_FILE")"
	chown postgres: "$PGDATA"
	chmod 700 "$PGDATA"
	exec su -p postgres -c "exec $0"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	initdb --no-locale --encoding=UTF8 --auth-local=trust --wal-segsize=1
	echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
	pg_ctl --wait -o "-c listen_addresses=" start
	psql -c "ALTER USER postgres PASSWORD '$PGPASSWORD'"
	cat /docker-entrypoint-initdb.d/*.sql | psql
	pg_ctl --wait stop
fi
exec start-postgres`

	return withEntrypoint(t, PostgreSQL(t), "/var/lib/postgresql/data", script)
}

// OfficialAdminer returns an image that serves Adminer for PostgreSQL on port 8080.
func OfficialAdminer(t testing.TB) v1.Image {
	drivers, _ := filepath.Glob("/usr/lib/php/*/pgsql.so")
	if len(drivers) == 0 {
		t.Skip("needs the Debian package php-pgsql")
	}

	const program = "/usr/share/adminer/adminer.php"
	command := strings.Fields("php -n -d display_errors=0 -d session.save_path=/tmp" + phpOptions("pgsql") + " -S 0.0.0.0:8080 " + program)
	return Image(t, v1.Config{Cmd: command, User: "app", StopSignal: "SIGINT"},
		Layer(t, program, drivers[len(drivers)-1], "/usr/bin/php", "/usr/share/zoneinfo/UTC"))
}

// OfficialRegistry returns an image of the Distribution registry, on port 5000. REGISTRY_ variables configure it.
func OfficialRegistry(t testing.TB) v1.Image {
	const script = `echo '{version: 0.1, http: {addr: ":5000"}, storage: {filesystem: {rootdirectory: /var/lib/registry}}}' >/etc/registry.yml
exec docker-registry serve /etc/registry.yml`

	return withEntrypoint(t, Image(t, v1.Config{}, Layer(t, "/usr/bin/docker-registry")), "/var/lib/registry", script)
}

// OfficialRedis returns an image like Redis.
func OfficialRedis(t testing.TB) v1.Image {
	return withEntrypoint(t, Redis(t), "/data", "chown redis: .\nexec su redis -c 'exec redis-server --protected-mode no'")
}

// OfficialNginx returns an image whose conf.d/default.conf serves a welcome page.
func OfficialNginx(t testing.TB) v1.Image {
	const name = "etc/nginx/conf.d/default.conf"
	welcome := imagetest.TarWith(t, map[string]string{name: "server { listen 80; return 200 Welcome; }\n"}, tar.Header{Name: name})
	return withEntrypoint(t, Nginx(t, ""), "", "exec nginx", welcome)
}

func phpOptions(extensions string) string {
	return strings.ReplaceAll(" "+extensions, " ", " -d extension=")
}

// withEntrypoint adds layers, a VOLUME unless volume is "", and a shell script that runs as root.
func withEntrypoint(t testing.TB, image v1.Image, volume, script string, layers ...[]byte) v1.Image {
	const name = "docker-entrypoint.sh"
	layers = append(layers, imagetest.TarWith(t, map[string]string{name: "#!/bin/sh -e\n" + script + "\n"}, tar.Header{Name: name, Mode: 0o755}))

	file, err := image.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}

	config := file.Config
	config.User = ""
	config.Cmd = nil
	config.Entrypoint = []string{"/" + name}
	if volume != "" {
		config.Volumes = map[string]struct{}{volume: {}}
	}

	for _, layer := range layers {
		image, err = mutate.AppendLayers(image, static.NewLayer(layer, types.OCIUncompressedLayer))
		if err != nil {
			t.Fatal(err)
		}
	}

	image, err = mutate.Config(image, config)
	if err != nil {
		t.Fatal(err)
	}

	return image
}
