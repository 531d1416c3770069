package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

const upgradedProject = `name: shop
volumes: {db: {}}
services:
  web: {image: "postgres:15", command: sleep 9999, stop_signal: SIGKILL, depends_on: [db]}
`

// Debian has only one version of PostgreSQL, so each image marks its directory, and refuses that of the other.
const majorVersionScript = `if [ -s $PGDATA/PG_VERSION ]; then test -e $PGDATA/major-$PG_MAJOR; else
	initdb --no-sync --no-locale --auth=trust --wal-segsize=1; touch $PGDATA/major-$PG_MAJOR
fi
exec start-postgres`

func TestPostgreSQLUpgradeGuide(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startThreeHosts(t)
	f.n.reportOnFailure("shop")

	postgres := debimage.PostgreSQL(t)
	for _, major := range []string{"15", "17"} {
		file, err := postgres.ConfigFile()
		f.check(err)

		config := *file.Config.DeepCopy()
		config.Env = append(config.Env, "PG_MAJOR="+major)
		config.Cmd = []string{"sh", "-ec", majorVersionScript}
		image, err := mutate.Config(postgres, config)
		f.check(err)
		f.n.registry.Push(t, "postgres:"+major, image)
	}

	follow := func(text string) {
		for _, block := range regexp.MustCompile("(?s)```(sh|yaml)\n(.*?)```").FindAllStringSubmatch(text, -1) {
			if block[1] == "yaml" {
				f.write("compose.yaml", strings.ReplaceAll(upgradedProject+block[2], "postgres:", f.n.in("postgres:")))
			} else {
				t.Log(f.shell("echo y | {\n" + block[2] + "}"))
			}
		}
	}
	expect := func(major, orders string) {
		f.until(`colloid exec db -- psql -Atc "select array_agg(n) from orders"`, orders)
		f.shell("colloid exec web -- true; colloid exec db -- env", "PG_MAJOR="+major)
	}

	guide, err := os.ReadFile("../../docs/guides/upgrade-postgresql.md")
	f.check(err)
	before, rest, _ := strings.Cut(string(guide), "## Dump the data")
	upgrade, wayBack, _ := strings.Cut(rest, "## Go back")

	follow(before)
	f.shell("colloid apply --wait")
	f.until(`colloid exec db -- psql -c "create table orders as select 1 n"`, "SELECT 1")

	follow(upgrade)
	f.shell(`colloid exec db -- psql -c "insert into orders values (2)"`)
	expect("17", "{1,2}")

	follow(wayBack)
	expect("15", "{1}")
}
