package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

const upgradedProject = `name: shop
volumes: {db: {}}
services:
  web: {image: "postgres:15", command: sleep 9999, stop_signal: SIGKILL, depends_on: [db]}
`

func TestPostgreSQLUpgradeGuide(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startThreeHosts(t)
	f.n.reportOnFailure("shop")

	f.n.registry.Push(t, "postgres:15", debimage.PostgreSQL(t))
	f.n.registry.Push(t, "postgres:17", debimage.PostgreSQL17(t))

	follow := func(text string) {
		for _, block := range regexp.MustCompile("(?s)```(sh|yaml)\n(.*?)```").FindAllStringSubmatch(text, -1) {
			if block[1] == "yaml" {
				f.write("compose.yaml", strings.ReplaceAll(upgradedProject+block[2], "postgres:", f.n.in("postgres:")))
			} else {
				t.Log(f.shell("echo y | {\n" + block[2] + "}"))
			}
		}
	}
	expect := func(version, orders string) {
		f.until(`colloid exec db -- psql -Atc "select array_agg(n) from orders"`, orders)
		f.shell("colloid exec web -- true; colloid exec db -- psql -Atc 'select version()'", version)
	}

	guide, err := os.ReadFile("../../docs/guides/upgrade-postgresql.md")
	f.check(err)
	before, rest, _ := strings.Cut(string(guide), "## Dump the data")
	upgrade, wayBack, _ := strings.Cut(rest, "## Go back")

	follow(before)
	f.shell("colloid up --wait")
	f.until(`colloid exec db -- psql -c "create table orders as select 1 n"`, "SELECT 1")
	oldVersion := regexp.MustCompile(`PostgreSQL \d+`).FindString(f.shell("colloid exec db -- psql -Atc 'select version()'"))

	follow(upgrade)
	f.shell(`colloid exec db -- psql -c "insert into orders values (2)"`)
	expect("PostgreSQL 17", "{1,2}")

	follow(wayBack)
	expect(oldVersion, "{1}")
}
