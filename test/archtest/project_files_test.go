package archtest

import (
	"go/ast"
	"go/types"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fileReaders matches the functions that open or list a file and follow any link. Standard input is no file.
var fileReaders = regexp.MustCompile(`^os\.(Open\w*|ReadFile|ReadDir|Readlink|DirFS|CopyFS)$|^filepath\.(Walk\w*|Glob)$|\.ReadInput$|^safepath\.(Follow|Pin|ReadRegular)$`)

// otherFiles lists the parts of the CLI that read files by themselves, and why no project can choose those files.
var otherFiles = map[string]string{
	"cli/filetree/":                 "it is the one reader of a project's files",
	"cli/host/":                     "the state and the settings of the local cell",
	"cli/compose/live.go":           "only whether a mounted directory has a file",
	"cli/compose/webroots.go":       "only whether a mounted directory has content",
	"cli/docker/movedlist/":         "the host's list and links",
	"cli/edits/source.go":           "the recorded sources, whose content it gets from filetree",
	"cli/update/host_paths.go":      "the types of the files in host paths, which host policy has admitted",
	"cli/update/record.go":          "the host's records",
	"cli/edits/restored.go":         "the host's records",
	"cli/edits/host.go":             "the host's records and its pinned key",
	"cli/asroot/lock_linux.go":      "the host's locks",
	"cli/docker/engine/":            "Docker's settings",
	"cli/docker/link/questions.go":  "the kernel's list of a process's cgroups",
	"cli/compose/build_inputs.go":   "its own copy of a context",
	"cli/docker/move/":              "the kernel's tables, Docker's logins, whether a directory is empty, and the webroots in certbot's files",
	"cli/docker/units/":             "systemd's units and the crontabs, of which it shows only calls of Docker",
	"cli/client/link_key.go":        "the CLI's own directories",
	"cli/live/":                     "host policy, the host's processes, and directories whose content it never sends",
	"cli/docker/hostsetup/":         "host policy, and the journal of moves",
	"cli/provision/policy_local.go": "the links in the state of the local cell",
	"cli/security/":                 "keys, rosters and journals that the operator names",
	"cli/instances/copy":            "the arguments of cp",
	"cli/client/app.go":             "it defines ReadInput",
	"cli/client/consent.go":         "the CLI's own directory",
	"cli/client/contexts.go":        "the CLI's own directory",
	"cli/client/own_files.go":       "the CLI's own directory, and new keys",
	"cli/client/turn.go":            "the CLI's own directory",
	"cli/client/records.go":         "the CLI's own directory",
	"cli/client/operator.go":        "the operator's key",
	"cli/client/relay/slots.go":     "locks on a host",
	"cli/images/images.go":          "the argument of load",
	"cli/images/push.go":            "a temporary file",
	"cli/images/builder/policy.go":  "the builder's settings",
	"cli/provision/operators.go":    "a public key that the operator names",
	"cli/provision/packages.go":     "the packages that the operator names",
	"cli/provision/lone_package.go": "the packages that the operator names",
	"cli/provision/secrets.go":      "the CLI's own directory",
	"cli/volumes/volume.go":         "the argument of import",
}

// A project may come from a stranger, and any of its files may be a link to one of the operator's.
func TestProjectFilesAreReadThroughFiletree(t *testing.T) {
	exempt := slices.Collect(maps.Keys(otherFiles))
	for _, f := range loadTree(t) {
		isExempt := slices.ContainsFunc(exempt, func(prefix string) bool { return strings.HasPrefix(f.path, prefix) })
		if f.test || !strings.HasPrefix(f.path, "cli/") || isExempt {
			continue
		}

		ast.Inspect(f.syntax, func(node ast.Node) bool {
			switch n := node.(type) {
			case *ast.CallExpr:
				return !strings.HasSuffix(types.ExprString(n), `.ReadInput("-")`)
			case *ast.SelectorExpr:
				if name := types.ExprString(n); fileReaders.MatchString(name) {
					t.Errorf("%s: use cli/filetree instead of %s, or say in otherFiles why no project can choose the file",
						f.positions.Position(n.Pos()), name)
				}
			}
			return true
		})
	}
}

// A second loader would lack the consent that the first asks for.
func TestOneFunctionLoadsComposeFiles(t *testing.T) {
	var callers []string
	for _, f := range loadTree(t) {
		// The simulator converts texts of its own, and reads no file.
		if f.test || strings.HasPrefix(f.path, "cli/compose/") || f.path == "test/sim/search/project.go" {
			continue
		}

		for _, i := range f.syntax.Imports {
			if strings.Contains(i.Path.Value, "/compose-go/") && !strings.HasSuffix(i.Path.Value, `/types"`) {
				t.Errorf("%s: use client.App.LoadProject instead of %s", f.path, i.Path.Value)
			}
		}

		ast.Inspect(f.syntax, func(node ast.Node) bool {
			if n, ok := node.(*ast.SelectorExpr); ok && types.ExprString(n) == "compose.Open" {
				callers = append(callers, f.path)
			}
			return true
		})
	}

	if !slices.Equal(callers, []string{"cli/client/project.go"}) {
		t.Errorf("compose.Open is called in %v: use client.App.LoadProject", callers)
	}
}
