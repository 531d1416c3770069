package link

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
)

// newRouter returns the router of a host on which the projects album and forge have moved. The container forge is named like its
// image, as is common.
func newRouter(album string, variables map[string]string) *router {
	getenv := func(name string) string { return variables[name] }
	return &router{
		list: movedlist.List{{
			Name: "album", Directory: album, Engine: engine.DefaultAddress, Volumes: []string{"album_data"},
			Networks: []string{"proxy"}, LeftBehind: []string{"stays"},
			Containers: []movedlist.Container{{Name: "album_db", Service: "db", Number: 1}, {Name: "album-web-1", Service: "web", Number: 1}},
		}, {
			Name: "forge", Directory: "/srv/forge", Engine: engine.DefaultAddress,
			Containers: []movedlist.Container{{Name: "forge", Service: "server", Number: 1}},
		}},
		added:       addedTo(nil),
		environment: client.Environment{Variable: getenv},
		docker:      "/usr/bin/docker.distrib",
		hasCompose:  true,
	}
}

var projectFlags = regexp.MustCompile(` --project-name=(\w+) --project-directory=\S+`)

func describe(s step) string {
	switch s := s.(type) {
	case toDocker:
		if s.warning != "" {
			return "warn, docker " + strings.Join(s.arguments, " ")
		}
		return "docker " + strings.Join(s.arguments, " ")
	case toColloid:
		return "colloid " + projectFlags.ReplaceAllString(strings.Join(s.arguments, " "), "@$1")
	case refusal:
		return "refuse: " + s.err.Error()
	case unlessAutomatic:
		return describe(s.step)
	case needsTerminal:
		return "on a terminal, " + describe(s.step)
	case withoutOldVolumes:
		return "without old volumes, " + describe(s.step)
	case pullInDocker:
		return describe(s.step) + ", and in Docker"
	case inspection:
		return fmt.Sprint("inspect ", s.names)
	case imageChange:
		return fmt.Sprint("docker, and send ", s.names)
	case listing:
		names := s.names()
		if s.format.isDefault {
			return fmt.Sprint("table of ", names)
		}
		return fmt.Sprint(strings.Trim(s.format.Text, "{.}"), " of ", names)
	case incomplete:
		return "fail after docker " + strings.Join(s.arguments, " ")
	}
	return fmt.Sprintf("%T", s)
}

// expectRoute checks the steps of a command line, which may begin with variables. want is "docker" if the line must reach Docker
// unchanged, and "refuse: WORDS" for a refusal that has some words.
func expectRoute(t *testing.T, album, line, want string) {
	t.Helper()
	variables := map[string]string{}
	words := strings.Fields(line)
	for ; strings.Contains(words[0], "="); words = words[1:] {
		name, value, _ := strings.Cut(words[0], "=")
		variables[name] = value
	}

	var steps []string
	for _, s := range newRouter(album, variables).route(words[0], words[1:]) {
		steps = append(steps, describe(s))
	}

	got := strings.Join(steps, "; ")
	expectCheckAgrees(t, variables, words, got)
	if strings.HasSuffix(want, "docker") {
		want += " " + strings.Join(words[1:], " ")
	}

	before, remedy, isRefusal := strings.Cut(want, "refuse: ")
	if got != want && (!isRefusal || !strings.HasPrefix(got, before+"refuse: ") || !strings.Contains(got, remedy)) {
		t.Errorf("%s\n got: %s\nwant: %s", line, got, want)
	}
}

// expectCheckAgrees fails unless a move would name exactly those command lines that the link refuses. The move asks about stale volumes
// separately, and knows which project a call of Compose selects.
func expectCheckAgrees(t *testing.T, variables map[string]string, words []string, route string) {
	t.Helper()
	list := newRouter("/", nil).list
	isCompose := words[0] == "docker-compose" || slices.Contains(words, "compose")
	isOtherProject := isCompose && !strings.HasPrefix(route, "colloid ") && !strings.Contains(strings.ToLower(route), "project album has moved")
	if len(variables) > 0 || isOtherProject || strings.Contains(route, "refuse: volume") {
		return
	}

	isRefused := regexp.MustCompile("refuse: |^fail after|^without old volumes").MatchString(route)
	if at := commands.Check(words, list, &list[0]); (at != "") != isRefused {
		t.Errorf("%s: the check has %q, and the link: %s", words, at, route)
	}
}

func TestRoutes(t *testing.T) {
	for _, row := range [][2]string{
		{"docker", "docker"},
		{"docker --version", "docker"},
		{"docker info", "docker"},
		{"docker system prune -af --volumes", "docker"},
		{"docker container prune -f", "docker"},
		{"docker volume prune -f", "docker"},

		{"docker exec album_db dump -i", "colloid exec@album --interactive=false --no-tty=true album_db dump -i"},
		{"docker container exec -iu33 -e A=1 -e B -w /x /album_db sh",
			"colloid exec@album --interactive=true --no-tty=true --env=A=1 --env=B --user=33 --workdir=/x album_db sh"},
		{"docker exec -t album_db dump", "colloid exec@album --interactive=false --no-tty=false album_db dump"},
		{"docker exec -it forge sh", "on a terminal, colloid exec@forge --interactive=true --no-tty=false forge sh"},
		{"docker exec -u forge other ls album_db", "docker"},
		{"docker exec album_db2 ls", "docker"},
		{"docker exec -d album_db sleep 9", "refuse: --detach"},
		{"docker exec --detach=false album_db ls", "colloid exec@album --interactive=false --no-tty=true album_db ls"},
		{"docker exec --new-flag x album_db ls", "refuse: unknown flag"},
		{"docker exec --new-flag x other ls", "docker"},
		{"docker exec --help album_db", "docker"},

		{"docker -D --log-level debug exec forge ls", "colloid exec@forge --interactive=false --no-tty=true forge ls"},
		{"docker -H unix:///var/run/docker.sock stop forge", "colloid stop@forge forge"},
		{"DOCKER_CONTEXT=far docker --context default stop forge", "colloid stop@forge forge"},
		{"docker -H ssh://far stop forge", "docker"},
		{"docker --context far stop forge", "docker"},
		{"DOCKER_HOST=tcp://far:2376 docker stop forge", "docker"},
		{"DOCKER_CONTEXT=far docker compose -p forge up", "docker"},
		{"docker-compose -H tcp://far:2376 -p forge up", "docker"},

		{"docker cp album_db:var/dump.sql .", "colloid cp@album -- album_db:/var/dump.sql ."},
		{"docker cp -aq dump.sql forge:/tmp/", "colloid cp@forge --archive=true -- dump.sql forge:/tmp/"},
		{"docker cp other:/forge forge", "docker"},
		{"docker cp /forge:x other:/", "docker"},

		{"docker logs forge -f --tail 5", "colloid logs@forge --follow=true --tail=5 --no-log-prefix forge"},
		{"docker logs --details forge", "colloid logs@forge --no-log-prefix forge"},
		{"docker logs --since forge other", "docker"},

		{"docker start album-web-1 album_db", "colloid start@album album-web-1 album_db"},
		{"docker container restart a b forge album_db c",
			"docker container restart a b; colloid restart@forge forge; colloid restart@album album_db; docker container restart c"},
		{"docker stop -t 30 other forge", "docker stop -t=30 other; colloid stop@forge --grace=30 forge"},
		{"docker restart --time 5 -s INT forge", "colloid restart@forge --grace=5 forge"},
		{"docker stop -s 9 forge", "colloid stop@forge --grace=0 forge"},
		{"docker kill forge", "colloid kill@forge forge"},
		{"docker stop -t 30 other", "docker"},
		{"docker kill --signal HUP forge", "colloid kill@forge --signal=HUP forge"},
		{"docker start -a forge", "refuse: --attach"},
		{"docker rm -f other forge", "docker rm --force=true other; colloid rm@forge --force --stop=true forge"},
		{"docker pause forge", "colloid pause@forge forge"},
		{"docker wait forge", "link.exitWait"},
		{"docker top forge -o pid", "link.processList"},
		{"docker port forge 80", "link.portList"},
		{"docker stats --no-stream forge", "refuse: `colloid stats forge-server`"},
		{"docker update --restart=no forge", "refuse: /srv/forge"},
		{"docker commit forge saved", "refuse: colloid cp"},
		{"docker events --filter container=forge", "refuse: colloid events"},
		{"docker network connect proxy forge", "refuse: Compose file"},
		{"docker network create forge", "docker"},

		{"docker inspect -f {{.State.Running}} forge other", "inspect [forge other]"},
		{"docker inspect forge", "inspect [forge]"},
		{"docker inspect -s forge", "refuse: --size"},
		{"docker inspect --type image forge", "docker"},
		{"docker image inspect forge", "docker"},
		{"docker inspect album_data", "refuse: colloid volumes export"},
		{"docker container inspect album_data", "docker"},

		{"docker volume inspect -f {{.Mountpoint}} album_data", "refuse: colloid volumes export"},
		{"docker volume rm album_data", "refuse: /usr/bin/docker.distrib"},
		{"docker volume rm -f album_data", "refuse: colloid delete -p album --volumes --only album-data"},
		{"docker volume rm forge", "docker"},
		{"docker volume create album_data", "docker"},
		{"docker run --rm --volumes-from album_db box", "link.withVolumesFrom"},
		{"docker run --rm -v album_data:/data:ro box tar c /data", "refuse: volume album_data"},
		{"docker run -itvalbum_data:/data box", "refuse: volume album_data"},
		{"docker run -e A=1 --mount=type=volume,src=album_data,dst=/d box", "refuse: volume album_data"},
		{"docker run -v /mnt/docker/volumes/album_data/_data/x:/d box", "refuse: volume album_data"},
		{"docker container create --volumes-from album_db:ro box", "refuse: colloid run db"},
		{"docker run --rm -v /var/lib/docker/volumes:/v box tar c /v", "warn, docker run --rm -v /var/lib/docker/volumes:/v box tar c /v"},
		{"docker run --rm --network album_default box pg_dump -h db", "warn, docker run --rm --network album_default box pg_dump -h db"},
		{"docker stats --no-stream", "warn, docker stats --no-stream"},
		{"docker run --network container:forge box", "refuse: container forge"},
		{"docker run -d --name forge forge", "refuse: container forge"},
		{"docker run --rm --network forge forge -v album_data:/x", "docker"},

		{"docker ps", "table of [album_db album-web-1 forge]"},
		{"docker container ls -aqf name=^/forge$ -f status=running", "ID of [forge]"},
		{"docker ps --format {{.Names}} --filter name=album", "Names of [album_db album-web-1]"},
		{"docker ps -q -f name=other -f label=a", "docker"},
		{"docker ps -q -f network=a", "fail after docker"},
		{"docker ps --format json", "fail after docker"},
		{"docker ps -l", "fail after docker"},

		{"docker pull -q --platform linux/amd64 forge", "docker, and send [forge]"},
		{"docker image tag forge:2 forge:latest", "docker, and send [forge:latest]"},
		{"docker build --pull -t a:1 --no-cache --tag=b . -f x", "docker, and send [a:1 b]"},
		{"docker buildx build --build-arg A=1 -qt a .", "docker, and send [a]"},
		{"docker load -i a.tar", "docker, and send []"},
		{"docker pull -a forge", "warn, docker"},
		{"docker build .", "docker"},
		{"docker rmi forge", "docker"},
	} {
		expectRoute(t, "/srv/album", row[0], row[1])
	}
}

func TestComposeRoutes(t *testing.T) {
	top := t.TempDir()
	for name, text := range map[string]string{
		"album/compose.yaml":      "services: {db: {image: a}}",
		"album/scripts/backup.sh": "",
		"album/tools.yaml":        "name: tools\nservices: {db: {image: a}}",
		"album/invalid.yaml":      "services: [",
		"album/preview.env":       "COMPOSE_PROJECT_NAME=preview",
		"release-2/compose.yaml":  "name: album\nservices: {db: {image: a, env_file: /nowhere}}",
		"by-env/compose.yaml":     "services: {db: {image: a}}",
		"by-env/.env":             "COMPOSE_PROJECT_NAME=forge",
		"other/compose.yaml":      "services: {db: {image: a, container_name: album_db}}",
		"other/backup.yaml":       "services: {tar: {image: a, profiles: [b], volumes: [\"old:/d\"]}}\nvolumes: {old: {external: true, name: album_data}}",
		"other/borrow.yaml":       "services: {tar: {image: a, volumes_from: [\"container:forge:ro\"]}}",
		"other/site.yaml":         "services: {web: {image: a, networks: [front]}}\nnetworks: {front: {external: true, name: proxy}}",
		"other/debug.yaml":        "services: {web: {image: a}, ui: {image: a, profiles: [ui], networks: [proxy]}}\nnetworks: {proxy: {external: true}}",
		"other/invalid.yaml":      "services: [",
	} {
		path := filepath.Join(top, name)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}

	album := filepath.Join(top, "album")
	for _, row := range [][3]string{
		{"album", "docker compose up -d", "colloid up -d"},
		{"album", "docker-compose --profile a --ansi never logs -f db", "colloid logs --ansi=never --profile=a -f db"},
		{"album/scripts", "docker compose exec db ls", "colloid exec --project-directory=" + album + " db ls"},
		{".", "docker compose -f album/compose.yaml pull", "colloid pull --file=album/compose.yaml, and in Docker"},
		{".", "docker compose --project-directory album pull", "colloid pull --project-directory=album, and in Docker"},
		{".", "docker compose -p album stop", "colloid stop --project-name=album"},
		{"release-2", "docker compose up", "colloid up"},
		{"by-env", "docker compose up", "colloid up"},
		{"other", "COMPOSE_PROJECT_NAME=forge docker compose stop", "colloid stop"},
		{"album", "docker compose -f invalid.yaml up", "colloid up --file=invalid.yaml"},
		{"album", "docker compose -f - up", "colloid up --file=-"},

		{".", "docker compose up", "docker"},
		{"other", "docker compose up", "docker"},
		{"other", "docker compose -f invalid.yaml up", "docker"},
		{"album", "docker compose -p preview up", "docker"},
		{"album", "docker compose -f tools.yaml up", "docker"},
		{"album", "docker compose --env-file preview.env up", "docker"},
		{"album", "docker compose version", "docker"},
		{"album", "docker-compose --version", "docker"},
		{"album", "DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND=docker docker-compose compose up", "docker"},
		{"other", "docker compose -f backup.yaml -p b run tar", "refuse: volume album_data"},
		{"other", "docker compose -f borrow.yaml up", "refuse: container forge"},
		{"other", "docker compose -f backup.yaml down", "docker"},
		{"other", "docker compose -f site.yaml up -d", "refuse: joins the network proxy"},
		{"other", "docker compose -f site.yaml -p stays up -d", "docker"},
		{"other", "docker compose -f site.yaml down", "docker"},
		{"other", "docker compose -f debug.yaml up", "docker"},
		{"other", "docker compose -f debug.yaml --profile ui up", "refuse: joins the network proxy"},
		{"album", "docker compose ls", "link.projectList"},
		{"album", "docker compose config --no-interpolate", "docker"},
		{"album", "docker compose --progress plain --parallel 1 stop -t 30", "colloid stop -t 30"},
		{"album", "docker compose --dry-run stop", "refuse: up --dry-run"},
		{"album", "docker compose --dry-run up", "colloid up --dry-run"},
		{"album", "docker compose create db", "colloid up --no-start db"},
		{"album", "docker compose build --ssh default", "refuse: build --ssh"},

		{"album", "docker compose down", "colloid down"},
		{"album", "docker compose down --remove-orphans -v", "without old volumes, colloid down --remove-orphans -v"},
		{"album", "docker compose down --volumes=true", "without old volumes, colloid down --volumes=true"},
		{"album", "docker compose delete", "refuse: does not support"},
		{"album", "docker compose images", "link.imageList"},
		{"album", "docker compose events", "refuse: colloid events"},
		{"album", "docker compose --new-flag up", "refuse: unknown flag"},
		{"album", "docker compose logs db --file own.yaml", "refuse: unknown flag: --file"},
		{"album", "docker compose logs --env-file=/root/.env", "refuse: unknown flag: --env-file"},
		{"album", "docker compose ps -f own.yaml", "refuse: unknown shorthand flag"},
		{"album", "docker compose up -d --allow-path /", "refuse: unknown flag: --allow-path"},
		{"album", "docker compose exec --ssh=far db ls", "refuse: unknown flag: --ssh"},
		{"album", "docker compose exec -T db tar --file x", "colloid exec -T db tar --file x"},
	} {
		t.Chdir(filepath.Join(top, row[0]))
		expectRoute(t, album, row[1], row[2])
	}
}

// No command line that names a listed container as its first target may reach Docker, whatever flags follow.
func FuzzRoute(f *testing.F) {
	f.Add("run", "-itv= --mount")
	f.Add("stop", "-t 1 -- other")
	f.Add("exec", "--help")

	f.Fuzz(func(t *testing.T, command, rest string) {
		if command == "compose" { // it would read the files that the words name
			return
		}
		newRouter("/", nil).route("docker", append([]string{command}, strings.Fields(rest)...))

		words := append([]string{"restart", "forge"}, strings.Fields(rest)...)
		if _, isDockers := newRouter("/", nil).route("docker", words)[0].(toDocker); isDockers && !strings.Contains(rest, "h") {
			t.Errorf("%q goes to Docker", words)
		}
	})
}
