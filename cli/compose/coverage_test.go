package compose

import (
	"bytes"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
)

// printProjects runs a script of the differential suite with verbs that only print its Compose file.
const printProjects = `COMPOSE=true; . "$(dirname "$1")/lib.bash"
for verb in sleep run down control execute inside await; do eval "$verb() { :; }"; done
up() { cat compose.yaml; printf '\0'; }
attempt() { up; }
can() { case $2 in check | up) up; esac; }
see() { can "$@"; }
. "$1"`

func TestDifferentialSuiteHasEveryAcceptedKey(t *testing.T) {
	pattern, _ := filepath.Abs("../../test/differential/testdata/*.sh")
	scripts, _ := filepath.Glob(pattern)

	used := map[string]bool{"services.name": true} // the key of the service itself
	for _, script := range scripts {
		command := exec.Command("bash", "-c", printProjects, "bash", script)
		command.Dir = t.TempDir()
		output, err := command.Output()
		if err != nil {
			t.Fatalf("%s: %v", script, err)
		}

		for file := range bytes.SplitSeq(bytes.TrimRight(output, "\x00"), []byte{0}) {
			var project map[string]any
			if err := yaml.Unmarshal(file, &project); err != nil {
				t.Fatalf("%s: %v", script, err)
			}
			for section, value := range project {
				collectKeys(used, strings.Replace(section, "configs", "secrets", 1), value) // they share fileSupport
			}
		}
	}

	sections := map[string]support{"services": serviceSupport, "networks": networkSupport, "volumes": volumeSupport, "secrets": fileSupport}
	for section, s := range sections {
		lists := append(slices.Collect(maps.Keys(s.harmless)), s.translated)
		for key := range strings.FieldsSeq(strings.Join(lists, " ")) {
			if !used[section+"."+key] {
				t.Errorf("no project in test/differential has %s under %s", key, section)
			}
		}
	}
}

// collectKeys adds the keys at and below a path, in the notation of support.
func collectKeys(used map[string]bool, path string, value any) {
	used[path] = true
	hasNames := listed("services networks volumes secrets services.networks services.depends_on", path)

	switch value := value.(type) {
	case []any:
		for _, item := range value {
			collectKeys(used, path, item)
		}
	case map[string]any:
		objects := []any{value}
		if hasNames {
			objects = slices.Collect(maps.Values(value))
		}

		for _, object := range objects {
			fields, _ := object.(map[string]any)
			for key, field := range fields {
				collectKeys(used, path+"."+key, field)
			}
		}
	default:
		used[fmt.Sprintf("%s=%v", path, value)] = true
	}
}
