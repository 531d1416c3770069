package commands_test

import (
	"strings"
	"testing"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
)

var shop = movedlist.List{{
	Name: "shop", Volumes: []string{"shop_data"}, Networks: []string{"shop_default"}, Containers: []movedlist.Container{{Name: "db"}},
}}

func TestCheckNamesTheFlagAndNoArgument(t *testing.T) {
	for line, want := range map[string]string{
		"docker compose stop -t 30":                           "",
		"/usr/bin/docker-compose --progress plain pull -q":    "",
		"docker compose config --no-interpolate":              "",
		"docker compose run --rm -v /backup:/b db dump":       "compose run --volume",
		"docker compose run --rm db dump -v":                  "",
		"docker compose --dry-run down":                       "compose down --dry-run",
		"docker compose down -v":                              "compose down --volumes",
		"docker compose up --secret=hunter2":                  "compose up --secret",
		"docker compose events --json":                        "compose events",
		"docker compose hunter2":                              "compose",
		"docker compose $command":                             "",
		"docker compose ps --format {{.Command}}":             "compose ps --format",
		"docker exec -d db dump -phunter2":                    "exec --detach",
		"docker exec -d other dump db":                        "",
		"docker exec -d $name dump":                           "exec --detach",
		"docker -H ssh://far export db":                       "",
		"docker container export db -o db.tar":                "export",
		"docker export -o db.tar $name":                       "export",
		"docker commit other saved":                           "",
		"docker stats --no-stream":                            "",
		"docker cp - db:/":                                    "cp -",
		"docker cp db:/data -":                                "",
		"docker inspect -f {{.State.Running}} db":             "",
		"docker inspect -f {{.Config.Env}} db":                "inspect --format",
		"docker inspect -f {{.RepoDigests}} postgres":         "",
		"docker ps -q -f volume=shop_data":                    "",
		"docker ps -q -f network=shop_default":                "ps --filter",
		"docker ps --format {{.Names}}.Tar":                   "",
		"docker ps --format {{.CreatedAt}}":                   "ps --format",
		"docker run --rm --volumes-from db:ro box tar":        "",
		"docker run -d --volumes-from db box":                 "run --volumes-from",
		"docker run -d --name db postgres":                    "run --name",
		"docker run --rm -v shop_data:/d box tar":             "",
		"docker create -v shop_data:/d box":                   "create --volume",
		"docker run --rm --network shop_default box dump":     "run --network",
		"docker volume rm shop_data":                          "volume rm",
		"docker volume inspect -f {{.Mountpoint}} shop_data":  "",
		"docker network connect --alias db db other-frontend": "",
	} {
		if got := commands.Check(strings.Fields(line), shop, &shop[0]); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}

	if got := commands.Check(strings.Fields("docker compose events"), shop, nil); got != "" {
		t.Errorf("a project that stays with Docker: got %q", got)
	}
}

// A script seldom checks a stop. It goes on, and copies the files of a database that still runs.
func TestNothingThatStopsAServiceIsRefused(t *testing.T) {
	for _, name := range []string{"stop", "kill", "pause", "restart", "rm", "down"} {
		for _, c := range []*commands.Command{commands.Find(name), commands.Find("compose " + name)} {
			if c == nil {
				continue
			}

			for _, f := range c.EachFlag() {
				stopsNothing := f.Name == "dry-run" || f.Name == "link"
				if c.Treatment != commands.Obeyed || (f.Treatment == commands.Refused && !stopsNothing) {
					t.Errorf("%s --%s is refused", c.Name, f.Name)
				}
			}
		}
	}
}

func TestEachRefusalHasAnEquivalent(t *testing.T) {
	for _, c := range commands.All() {
		if c.Treatment == commands.Refused && c.Note == "" {
			t.Errorf("%s has no note", c.Name)
		}
		for _, f := range c.EachFlag() {
			if (f.Treatment == commands.Refused || f.Treatment == commands.Accepted) && f.Note == "" {
				t.Errorf("%s --%s has no note", c.Name, f.Name)
			}
		}
	}
}

func FuzzCheck(f *testing.F) {
	f.Add("run -itv= --mount")
	f.Add("compose --dry-run")
	f.Add("network connect")
	f.Fuzz(func(t *testing.T, line string) {
		words := append([]string{"docker"}, strings.Fields(line)...)
		if at := commands.Check(append(words, "hunter2"), shop, &shop[0]); strings.Contains(at, "hunter2") && !strings.Contains(line, "hunter2") {
			t.Errorf("%q has an argument of %q", at, line)
		}
	})
}
