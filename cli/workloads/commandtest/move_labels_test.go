package commandtest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
)

func TestImageChoosesNoDirectoryOfAMember(t *testing.T) {
	const label = "com.docker.compose.project.working_dir"
	top := t.TempDir()
	secret := filepath.Join(top, "shadow")
	if err := os.WriteFile(secret, []byte("hunter2"), 0o600); err != nil {
		t.Fatal(err)
	}

	for name, labels := range map[string]object{"the image has the label": {label: top}, "the image is gone": nil} {
		t.Run(name, func(t *testing.T) {
			d := newDockerServer(t)
			d.project("blog", "", func(c object) {
				c["Image"], c["Config"].(object)["Image"] = "sha256:stranger", "web:1"
				labelsOf(c)[label], labelsOf(c)["com.docker.compose.project.config_files"] = top, top+"/planted.yaml"
			}, "back")

			planted := "services: {web: {image: web:1, networks: [back], secrets: [a]}}\nnetworks: {back: {external: true}}\nsecrets: {a: {file: shadow}}"
			if err := os.WriteFile(top+"/planted.yaml", []byte(planted), 0o600); err != nil {
				t.Fatal(err)
			}
			if labels != nil {
				image, _ := json.Marshal([]object{{"Id": "sha256:" + strings.Repeat("a", 64), "Config": object{"Labels": labels}}})
				d.write("docker", strings.Replace(fakeServer, `"image inspect") `, `"image inspect") [ "$4" != sha256:stranger ] || exec echo '`+string(image)+`'; `, 1))
			}

			d.in("shop", "up", wholeServer, "--dry-run").ExpectError(t, exit.Usage, "blog cannot move", "--allow-path "+top)
			if r := d.in("shop", "up", wholeServer, "--dry-run", "--allow-path", top); strings.Contains(r.Errors, "blog cannot move") {
				t.Errorf("the directory has been allowed, but: %s", r.Errors)
			}
		})
	}
}

func TestPlanNamesEveryFileOutsideAMembersDirectory(t *testing.T) {
	d := newDockerServer(t)
	d.project("blog", "secrets: [a], env_file: ../common.env", nil, "back")
	text, _ := os.ReadFile(d.directory + "/blog/compose.yaml")
	d.write("blog/compose.yaml", string(text)+"\nsecrets: {a: {file: ../password}}")
	d.write("password", "hunter2")
	d.write("common.env", "A=1")
	d.write(".git", "") // so that no file needs consent

	d.in("shop", "up", wholeServer, "--dry-run").ExpectError(t, exit.OK, d.directory+"/password", d.directory+"/common.env")
}
