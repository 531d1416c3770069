package move

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/hostaccess"
)

// surveyOf compares a Compose file of the project shop with some containers and volumes in Docker's JSON. In all texts, $HERE is
// the project's directory, and $OWN(service) has the labels of one of its containers.
func surveyOf(t *testing.T, file, containers, volumes string) *survey {
	t.Helper()
	directory := resolve(t.TempDir())
	expand := strings.NewReplacer("$HERE", directory,
		"$OWN(", fmt.Sprintf(`"Config": {"Labels": {%q: "shop", %q: "False", %q: %q, %q: "`, engine.LabelProject, engine.LabelOneOff, engine.LabelDirectory, directory, engine.LabelService),
		")", `"}}`).Replace

	path := filepath.Join(directory, "compose.yaml")
	check(t, os.WriteFile(path, []byte(expand(file)), 0o600))
	check(t, os.MkdirAll(filepath.Join(directory, "data", "part"), 0o700))

	files := &filetree.Project{Root: directory, Consent: func(path string) error { return &client.ConsentError{Path: path} }}
	project, err := compose.Open(compose.Options{Files: []string{path}, Name: "shop", Sources: files})
	check(t, err)
	blocks, _, err := project.Convert(nil)
	check(t, err)

	s := &survey{project: project, listed: movedlist.List{{Name: "old", Volumes: []string{"old_db"}, Containers: []movedlist.Container{{Name: "old-db-1"}}}}}
	s.hasFiles = func(path string) (bool, error) { return !strings.Contains(path, "empty"), nil }
	for _, block := range blocks {
		d := plan.Desired{Key: block.Key(), Spec: block.Spec, Sources: map[string]plan.Source{}}
		for _, fill := range block.Fills {
			d.Sources[fill.Volume] = plan.Source{Fill: fill}
		}
		s.workloads = append(s.workloads, d)
	}

	check(t, json.Unmarshal([]byte("["+expand(containers)+"]"), &s.docker.Containers))
	s.docker.Volumes = map[string]engine.Volume{}
	for name := range strings.FieldsSeq("shop_db shop_old other_db old_db unlabelled anonymous empty") {
		v := engine.Volume{Name: name, Driver: "local", Mountpoint: "/docker/" + name}
		if owner, _, isNamed := strings.Cut(name, "_"); isNamed {
			v.Labels = map[string]string{engine.LabelProject: owner}
		}
		s.docker.Volumes[name] = v
	}
	check(t, json.Unmarshal([]byte("{"+expand(volumes)+"}"), &s.docker.Volumes))

	s.divide()
	check(t, s.check())
	return s
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mountOf(source, target string) string {
	if strings.ContainsAny(source, "/$") {
		return fmt.Sprintf(`{"Type": "bind", "Source": %q, "Destination": %q, "RW": true}`, source, target)
	}
	return fmt.Sprintf(`{"Type": "volume", "Name": %q, "Destination": %q, "RW": true}`, source, target)
}

func database(mounts ...string) string {
	return `{"ID": "1", "Name": "shop-db-1", $OWN(db), "Mounts": [` + strings.Join(mounts, ",") + `]}`
}

func beside(fields string) string {
	return `, {"Name": "neighbour", "State": {"Running": true}, ` + fields + `}`
}

const namedVolume = "services: {db: {image: db, volumes: [db:/data]}}\nvolumes: {db: {}}"

func external(name string) string {
	return "services: {db: {image: db, volumes: [db:/data]}}\nvolumes: {db: {external: true, name: " + name + "}}"
}

func TestSourcesAreMatchedByServiceAndPath(t *testing.T) {
	for name, test := range map[string]struct{ file, containers, volumes, want string }{
		"by its name":              {namedVolume, "", "", "shop-db=/docker/shop_db"},
		"renamed in the file":      {namedVolume, database(mountOf("shop_old", "/data")), "", "shop-db=/docker/shop_old"},
		"declared after the fact":  {namedVolume, database(mountOf("anonymous", "/data/")), "", "shop-db=/docker/anonymous"},
		"a directory under Docker": {namedVolume, database(mountOf("/srv/db", "/data")), "", "shop-db=/srv/db"},
		"mounted without a label":  {external("unlabelled"), database(mountOf("unlabelled", "/data")), "", "unlabelled=/docker/unlabelled"},
		"of a moved project":       {external("old_db"), "", "", ""},
		"an empty VOLUME":          {"services: {db: {image: db}}", database(mountOf("empty", "/data")), "", ""},
		"given up for a tmpfs":     {"services: {db: {image: db, tmpfs: [/data]}}", database(mountOf("anonymous", "/data")), "", ""},
		"a volume that is a path": {
			namedVolume, "", `"shop_db": {"Name": "shop_db", "Driver": "local", "Options": {"o": "bind", "device": "$HERE/data"}}`,
			"shop-db=$HERE/data",
		},
		"a variable is unset": {
			"services: {db: {image: db, volumes: [./data:/data]}}", database(mountOf("/srv/db", "/data")), "", "shop-data=/srv/db",
		},
		"a directory and its part": {
			"services: {db: {image: db, volumes: [./data:/data, ./data/part:/part]}}",
			database(mountOf("$HERE/data", "/data"), mountOf("$HERE/data/part", "/part")), "", "shop-data=$HERE/data",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := surveyOf(t, test.file, test.containers, test.volumes)
			var got []string
			for _, volume := range slices.Sorted(maps.Keys(s.sources)) {
				got = append(got, volume+"="+strings.Replace(s.sources[volume].path, s.project.Model().WorkingDir, "$HERE", 1))
			}

			if strings.Join(got, " ") != test.want || len(s.refusals) > 0 {
				t.Errorf("got %q and the refusals %q, want %q", got, s.refusals, test.want)
			}
		})
	}
}

func TestRefusals(t *testing.T) {
	db := database(mountOf("shop_db", "/data"))
	for name, test := range map[string]struct{ file, containers, volumes, want string }{
		"another directory": {
			namedVolume, `{"Config": {"Labels": {"com.docker.compose.project": "shop", "com.docker.compose.oneoff": "False",
				"com.docker.compose.project.working_dir": "/"}}}`, "",
			"was started in /,",
		},
		"an orphan": {namedVolume, db + `, {"Name": "x", $OWN(cache)}`, "", "cache, which the Compose files lack"},
		"a disabled profile": {
			"services: {db: {image: db}, tool: {image: db, profiles: [tools]}}", `{"Name": "x", $OWN(tool)}`, "", "does not select",
		},
		"a one-off container": {
			namedVolume, `{"State": {"Running": true}, "Config": {"Labels": {"com.docker.compose.project": "shop", "com.docker.compose.oneoff": "True"}}}`,
			"", "one-off",
		},
		"a VOLUME below the declared one": {
			namedVolume, database(mountOf("shop_db", "/data"), mountOf("anonymous", "/data/pg")), "", "    - /data/pg",
		},
		"two containers with their own data": {
			namedVolume, db + "," + database(mountOf("anonymous", "/data")), "", "both Docker's volume shop_db and",
		},
		"another project's volume":  {external("other_db"), "", "", "--allow-path /docker/other_db"},
		"a volume without a label":  {external("unlabelled"), database(), "", "--allow-path /docker/unlabelled"},
		"a path beside the project": {"services: {db: {image: db, volumes: [/opt:/data]}}\nx-colloid: {replicate: [/opt]}", "", "", "--allow-path /opt"},
		"a volume on NFS": {
			namedVolume, db, `"shop_db": {"Name": "shop_db", "Driver": "local", "Options": {"type": "nfs", "device": ":/db"}}`, "cannot read",
		},
		"a second user":        {namedVolume, db + beside(`"Mounts": [`+mountOf("shop_db", "/x")+`]`), "", "neighbour also uses"},
		"a user of a part":     {namedVolume, db + beside(`"Mounts": [`+mountOf("/docker/shop_db/a", "/x")+`]`), "", "neighbour also uses"},
		"a writer from above":  {namedVolume, db + beside(`"Mounts": [`+mountOf("/docker", "/x")+`]`), "", "--force"},
		"a proxy":              {namedVolume, db + beside(`"NetworkSettings": {"Networks": {"shop_default": {}}}`), "", "shares the network"},
		"a shared namespace":   {namedVolume, db + beside(`"HostConfig": {"NetworkMode": "container:1"}`), "", "uses the network of shop-db-1"},
		"a taken name":         {"services: {db: {image: db, container_name: neighbour}}", database() + beside(`"ID": "2"`), "", "the name neighbour"},
		"a moved one's name":   {"services: {db: {image: db, container_name: old-db-1}}", database(), "", "the name old-db-1"},
		"another's host port":  {"services: {db: {image: db, ports: [80:81]}}", database() + beside(bindsPort80), "", "publishes port 80"},
		"a part from far away": {"services: {db: {image: db, volumes: [./data:/a, ./data/part:/b]}}", database(mountOf("/srv", "/b")), "", "something else"},
	} {
		t.Run(name, func(t *testing.T) {
			s := surveyOf(t, test.file, test.containers, test.volumes)
			if len(s.refusals) != 1 || !strings.Contains(s.refusals[0].String(), test.want) {
				t.Errorf("got the refusals %q, want one with %q", s.refusals, test.want)
			}
		})
	}
}

const bindsPort80 = `"HostConfig": {"PortBindings": {"8080/tcp": [{"HostIp": "", "HostPort": "80"}]}}`

func TestAMonitorOfTheWholeHostIsOnlyNamed(t *testing.T) {
	monitor := beside(`"Mounts": [{"Type": "bind", "Source": "/", "Destination": "/host"}], "NetworkSettings": {"Networks": {"bridge": {}}}`)
	s := surveyOf(t, namedVolume, database(mountOf("shop_db", "/data"))+monitor, "")
	if len(s.refusals) > 0 || len(s.warnings) != 1 {
		t.Errorf("got the refusals %q and the warnings %q", s.refusals, s.warnings)
	}
}

func TestPolicyGetsOnlyWhatTheContainersHave(t *testing.T) {
	const db = `{"Name": "shop-db-1", $OWN(db), "HostConfig": {"CapAdd": ["CAP_SYS_NICE"]},
		"Mounts": [{"Type": "bind", "Source": "/srv/media", "Destination": "/media"}]}`
	s := surveyOf(t, "services: {db: {image: db}}", db, "")
	for need, want := range map[hostaccess.Need]bool{
		{Keyword: hostaccess.PortMin, Port: 80}:                        true,
		{Keyword: hostaccess.Capability, Name: "SYS_NICE"}:             true,
		{Keyword: hostaccess.Capability, Name: "SYS_PTRACE"}:           false,
		{Keyword: hostaccess.Path, Name: "/srv/media", ReadOnly: true}: true,
		{Keyword: hostaccess.Path, Name: "/srv/media"}:                 false,
		{Keyword: hostaccess.Path, Name: "/srv", ReadOnly: true}:       false,
		{Keyword: hostaccess.HostNetwork}:                              false,
	} {
		if got := s.hasPrivilege(need); got != want {
			t.Errorf("%s: got %v", need.Statement(), got)
		}
	}
}

func TestJournalRemembersTheContainersFromBeforeAnInterruption(t *testing.T) {
	const file = "services: {db: {image: db}, web: {image: web, depends_on: [db]}, proxy: {image: proxy, depends_on: [web]}}"
	containers := func(state string) string {
		return fmt.Sprintf(`{"ID": "p", $OWN(proxy), %s}, {"ID": "d", $OWN(db), %[1]s}, {"ID": "w", $OWN(web)}`, state)
	}

	var j journal
	for _, state := range []string{`"State": {"Running": true}, "HostConfig": {"RestartPolicy": {"Name": "always"}}`, `"HostConfig": {"RestartPolicy": {"Name": "no"}}`} {
		s := surveyOf(t, file, containers(state), "")
		j.Containers = noteContainers(s.own, func(c engine.Container) int { return s.project.Depth(c.Service()) }, j.Containers)
	}

	if got := fmt.Sprint(j.Containers, layersOf(j.Containers)); got != "[{p  2 true always } {d  0 true always } {w  1 false no }] [[d] [w] [p]]" {
		t.Error(got)
	}
}

func FuzzChangedFiles(f *testing.F) {
	c := engine.Container{Mounts: []engine.Mount{{Destination: "/data"}}}
	const diff = "C /etc\nA /etc/app.conf\nD /etc/motd\nA /data\nC /tmp\nA /tmp/x\nC /usr\nD /usr/gone\n"
	if got := changedFiles(c, diff); !slices.Equal(got, []string{"/etc/app.conf"}) {
		f.Errorf("got %q", got)
	}

	f.Add(diff)
	f.Fuzz(func(t *testing.T, diff string) {
		for _, name := range changedFiles(c, diff) {
			if !strings.Contains(diff, name) {
				t.Errorf("%q is not in the input", name)
			}
		}
	})
}

func TestAContainerOfTheProjectsImageIsNotTheProjects(t *testing.T) {
	const labels = `"Config": {"Labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}}`
	if s := surveyOf(t, namedVolume, database()+beside(labels), ""); len(s.own) != 1 {
		t.Errorf("the move would remove %+v", s.own)
	}
}

func messagesOf(refusals []accept.Refusal) (text string) {
	for _, r := range refusals {
		text += r.String() + "\n"
	}
	return text
}
