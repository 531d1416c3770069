package units

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestCronCallsHaveTheirFileAndLine(t *testing.T) {
	top := t.TempDir()
	for name, text := range map[string]string{
		"etc/crontab": "# 1 1 * * * root docker old\nSHOP = TOP/shop\n17 * * * * root cd $SHOP && docker compose pause >/dev/null 2>&1\n",
		"etc/cron.d/dump": "@daily root docker export web >/backup/$(date +\\%F).tar % docker input\r\n" +
			"*/5 * * * * root flock -n /run/lock/a nice -n 5 TOP/shop/backup.sh\n0 3 * * * root systemctl restart docker\n",
		"etc/cron.d/dump.dpkg-old":     "@daily root docker old\n",
		"var/spool/cron/crontabs/anna": "HOME=TOP\n0 3 * * 1-5 bash -c 'cd ~/shop; docker-compose top'\n0 4 * * * TOP/missing.sh\n",
		"etc/cron.daily/loop":          "#!/bin/sh\nTOP/etc/cron.daily/loop\n",
		"shop/settings":                "COMPOSE=\"docker compose\"\n",
		"shop/backup.sh": `#!/bin/bash
cd "$(dirname "$0")"
. ./settings
cat <<END
docker text
END
save() {
	if id=$(docker inspect "${NAME:-db}"); then
		($COMPOSE stop \
			-t 30 "$1")
	fi
}`,
	} {
		os.MkdirAll(filepath.Dir(filepath.Join(top, name)), 0o755)
		os.WriteFile(filepath.Join(top, name), []byte(strings.ReplaceAll(text, "TOP", top)), 0o755)
	}

	var got []string
	for _, c := range CronCalls(top) {
		inShop := c.Command != "" && c.Selects("shop", top+"/shop")
		got = append(got, fmt.Sprint(strings.TrimPrefix(c.Script, top), ":", c.Line, " ", strings.Join(c.Words, " "), " ", inShop))
	}

	want := []string{
		"/etc/crontab:3 docker compose pause true",
		"/etc/cron.d/dump:1 docker export web false",
		"/shop/backup.sh:8 docker inspect db false",
		"/shop/backup.sh:9 docker compose stop -t 30 $1 true",
		"/var/spool/cron/crontabs/anna:2 docker-compose top true",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestOneCrontabCostsBoundedWork(t *testing.T) {
	top := t.TempDir()
	os.MkdirAll(top+"/var/spool/cron", 0o755)
	os.WriteFile(top+"/var/spool/cron/anna", []byte(strings.Repeat("@daily "+top+"/script\n", 20)), 0o600)
	os.WriteFile(top+"/var/spool/cron/bert", []byte("@daily docker top web\n"), 0o600)
	os.WriteFile(top+"/script", []byte("a="+strings.Repeat("a", 4000)+"\n"+strings.Repeat("docker $a\n", 1000)), 0o755)

	calls, size := CronCalls(top), 0
	for _, c := range calls {
		size += len(strings.Join(c.Words, ""))
	}
	if last := calls[len(calls)-1]; size > 2*workMax || filepath.Base(last.Script) != "bert" {
		t.Errorf("the calls have %d bytes, and end in %s", size, last.Script)
	}
}
