package units

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestOnlyTheHostAndDockerMakeACallAutomatic(t *testing.T) {
	const hour = "3600000000"
	for properties, want := range map[string]Occasion{
		"SystemState=running Job= ActiveEnterTimestampMonotonic=9000000 ActiveExitTimestampMonotonic=0": Deliberate,
		"SystemState=degraded Job=0 ActiveEnterTimestampMonotonic=3479000000":                           Deliberate,
		"SystemState=running ActiveEnterTimestampMonotonic=3481000000":                                  Restart,
		"SystemState=running ActiveEnterTimestampMonotonic=1 ActiveExitTimestampMonotonic=" + hour:      Restart,
		"SystemState=running Job=812 Job=":                                                              Restart,
		"SystemState=starting Job=":                                                                     Restart,
		"SystemState=stopping Job=812":                                                                  Shutdown,
	} {
		if got := occasionOf(strings.ReplaceAll(properties, " ", "\n"), time.Hour); got != want {
			t.Errorf("%s: got %d, want %d", properties, got, want)
		}
	}

	if occasionOf("SystemState=running\nActiveEnterTimestampMonotonic=0", time.Second) != Deliberate {
		t.Error("a Docker that has never started counts as a recent one")
	}
	if Now(t.Context(), func(string) string { return "" }) != Deliberate {
		t.Error("a call outside any unit is automatic")
	}
}

// show returns a unit as `systemctl show` prints it. Its settings are separated by " | ".
func show(settings string) string {
	text := "Id=shop.service\n"
	for setting := range strings.SplitSeq(settings, " | ") {
		if name, line, _ := strings.Cut(setting, "="); strings.HasPrefix(name, "Exec") {
			setting = fmt.Sprintf("%s={ path=%s ; argv[]=%s ; ignore_errors=no ; start_time=[n/a] ; pid=0 ; status=0/0 }", name, strings.Fields(line)[0], line)
		}
		text += setting + "\n"
	}
	return text + "\nId=cron.service\n"
}

func TestUnitsThatRunComposeInAProject(t *testing.T) {
	top := t.TempDir()
	for name, text := range map[string]string{
		"shop/start.sh": "#!/bin/sh\n# docker compose down\ncd \"$(dirname \"$0\")\" || exit\necho docker compose rm\nexec docker compose \\\n  up\n",
		"blog/.keep":    "",
		"shop.env":      "# the place\nPLACE=\"" + top + "/shop\"\n",
	} {
		path := filepath.Join(top, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	const here, running, enabled = "WorkingDirectory=TOP/shop | ", "SubState=running | ", "WantedBy=multi-user.target | "
	for _, row := range [][2]string{
		{here + enabled + "ExecStartPre=/usr/bin/docker compose pull -q | ExecStart=docker compose up -d | ExecStop=docker compose down", "pull up down"},
		{"WorkingDirectory=!TOP/shop | " + running + "ExecStart=/usr/local/bin/docker-compose --compatibility up --wait", "up"},
		{"WorkingDirectory=TOP/blog | " + running + "ExecStart=docker compose up", ""},
		{here + running + "ExecStart=docker compose -p preview up", ""},
		{here + running + "ExecStart=docker run compose up", ""},
		{here + "ExecStart=docker compose up", "up"},
		{here + running + "TriggeredBy=dump.timer | ExecStart=docker compose up dump", "up"},
		{here + running + "ExecStartPre=docker compose up -Vd | ExecStart=/bin/sleep 9", "up"},
		{here + running + "ExecStart=docker compose logs -f", "logs"},
		{enabled + "ExecStart=TOP/shop/start.sh", "up"},

		{here + enabled + "ExecStart=docker compose up --abort-on-container-exit --exit-code-from web --build", "up, not docker compose up -d --build"},
		{running + "ExecStart=docker --context default compose -f TOP/shop/a.yaml -f b.yaml up web",
			"up, not docker --context default compose -f TOP/shop/a.yaml -f b.yaml up -d web"},
		{running + "ExecStart=docker-compose --project-directory=TOP/shop up", "up, not docker-compose --project-directory=TOP/shop up -d"},
		{running + "Environment=A=1 \"COMPOSE_PROJECT_NAME=shop\" | ExecStart=docker compose up $OPTIONS", "up, not docker compose up -d"},
		{running + "EnvironmentFiles=TOP/shop.env (ignore_errors=no) | ExecStart=docker compose -f ${PLACE}/a.yaml up",
			"up, not docker compose -f TOP/shop/a.yaml up -d"},
		{running + "ExecStart=/bin/bash -lc cd TOP/shop && docker compose pull 2>&1; docker compose up >/dev/null", "pull up, wrapped, not docker compose up -d"},
		{here + running + "ExecStart=/usr/bin/flock /run/lock/shop docker compose up", "up, wrapped, not docker compose up -d"},
		{here + "ExecStart=/usr/bin/sudo -u anna docker compose up -d | ExecStop=su anna -c docker compose down", "up(sudo) down(su)"},
		{"ExecStart=sudo TOP/shop/start.sh", "up(sudo)"},
		{here + "ExecStart=docker compose exec db su -c dump", "exec"},
		{running + "ExecStart=/bin/sh TOP/shop/start.sh", "up, wrapped, not docker compose up -d"},
		{here + running + "ExecStartPre=docker compose up -d | ExecStart=docker compose logs -f", "up logs, not docker compose logs -d -f"},
	} {
		var got string
		for _, u := range Parse(strings.ReplaceAll(show(row[0]), "TOP", top)) {
			got = describe(u.In("shop", top+"/shop"))
		}
		if got = strings.ReplaceAll(got, top, "TOP"); got != row[1] {
			t.Errorf("%s\n got: %s\nwant: %s", row[0], got, row[1])
		}
	}
}

// describe returns the commands of a unit, and what it should run in place of a call in the foreground.
func describe(u Unit) string {
	var commands []string
	for _, c := range u.Calls {
		commands = append(commands, strings.TrimSuffix(c.Command+"("+c.Login+")", "()"))
	}

	text := strings.Join(commands, " ")
	if c := u.Foreground(); c != nil {
		if c.IsWrapped {
			text += ", wrapped"
		}
		text += ", not " + strings.Join(c.Detached(), " ")
	}
	return text
}

func FuzzParse(f *testing.F) {
	f.Add("sh -c cd a && X=1 docker compose -f 'é' up --attach 2>&1")
	f.Fuzz(func(t *testing.T, line string) {
		if strings.ContainsAny(line, "/\n") { // it would read the files that the words name
			return
		}

		for _, u := range Parse("WorkingDirectory=" + t.TempDir() + "\nSubState=running\nExecStart={ ; argv[]=" + line) {
			if c := u.Foreground(); c != nil && len(c.Detached()) < 3 {
				t.Errorf("%q becomes %q", line, c.Detached())
			}
		}
	})
}
