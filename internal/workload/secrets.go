package workload

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/secret"
)

// secretsDirectory holds the files that count as secrets, as in Docker. All other files are configuration.
const secretsDirectory = "/run/secrets/"

// KeepSecrets gives each secret of e the value that it has in present, if it exists there, and keeps the present
// certificates. It returns the names of the variables and the paths of the files that this has changed.
func (e *Environment) KeepSecrets(present *Environment) (rotated []string) {
	for i, old := range e.Variables {
		at := slices.IndexFunc(present.Variables, func(v Variable) bool { return v.Name == old.Name })
		if at >= 0 && present.Variables[at] != old {
			e.Variables[i] = present.Variables[at]
			rotated = append(rotated, old.Name)
		}
	}

	for i, old := range e.Files {
		if !strings.HasPrefix(old.Path, secretsDirectory) {
			continue
		}

		at := slices.IndexFunc(present.Files, func(f File) bool { return f.Path == old.Path })
		if at >= 0 && !bytes.Equal(present.Files[at].Content, old.Content) {
			e.Files[i] = present.Files[at]
			rotated = append(rotated, old.Path)
		}
	}

	return append(rotated, e.keepCertificates(present)...)
}

// DiffEnvironments returns a line for each secret and file that is added, removed or changed. It reveals no content.
func DiffEnvironments(old, new *Environment) (changes []string) {
	before, after := old.contents(), new.contents()
	for _, name := range slices.Sorted(maps.Keys(before)) {
		content, stays := after[name]
		if !stays {
			changes = append(changes, "- "+name)
		} else if content != before[name] {
			changes = append(changes, name+" changes")
		}
	}

	for _, name := range slices.Sorted(maps.Keys(after)) {
		if _, existed := before[name]; !existed {
			changes = append(changes, "+ "+name)
		}
	}

	return changes
}

func (e *Environment) contents() map[string]secret.Text {
	contents := map[string]secret.Text{}
	for _, v := range e.Variables {
		contents["secret "+v.Name] = v.Value
	}
	for _, f := range e.Files {
		contents["file "+f.Path] = secret.Text(f.Content)
	}

	return contents
}
