package archtest

import (
	"go/ast"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli"
)

// keywordDeclaration matches a call that adds a keyword to a keyword.Table.
var keywordDeclaration = regexp.MustCompile(
	`(?:\.(?:Bool|Choice|Duration|Either|Size|Statement|Text|Value|Words)\(|(?:keyword\.Number|\.declare)\(&?\w+, )"(\w+)",`)

func TestEveryPolicyKeywordIsDocumented(t *testing.T) {
	documented := map[string]bool{}
	for _, m := range loadManuals(t) {
		if !strings.HasPrefix(m.path, "docs/guides/") && !strings.HasPrefix(m.path, "docs/reference/") {
			continue
		}

		for line := range strings.Lines(strings.Join(slices.Concat(m.spans, m.blocks), "\n")) {
			first, _, _ := strings.Cut(strings.TrimSpace(line), " ")
			documented[first] = true
		}
	}

	isKeywordPackage := func(i *ast.ImportSpec) bool { return strings.HasSuffix(i.Path.Value, `/policyfile/keyword"`) }
	checked := 0
	for _, f := range loadTree(t) {
		if f.test || !slices.ContainsFunc(f.syntax.Imports, isKeywordPackage) {
			continue
		}

		for _, match := range keywordDeclaration.FindAllStringSubmatch(readText(t, f.path), -1) {
			checked++
			if !documented[match[1]] {
				t.Errorf("%s declares the keyword %s, which no guide or reference shows", f.path, match[1])
			}
		}
	}

	if checked < 90 {
		t.Errorf("only %d keywords found", checked)
	}
}

// The reference is generated from the help, but a command with its own help text could leave a flag out.
func TestEveryFlagIsDocumented(t *testing.T) {
	reference := readText(t, "docs/reference/cli.md")

	var check func(*cobra.Command)
	check = func(command *cobra.Command) {
		if command.Hidden {
			return
		}

		_, section, _ := strings.Cut(reference, "# "+command.CommandPath()+"\n")
		section, _, _ = strings.Cut(section, "\n## ")
		command.LocalNonPersistentFlags().VisitAll(func(flag *pflag.Flag) {
			if !flag.Hidden && flag.Name != "help" && !strings.Contains(section, "--"+flag.Name) {
				t.Errorf("docs/reference/cli.md lacks --%s of %s", flag.Name, command.CommandPath())
			}
		})

		for _, sub := range command.Commands() {
			check(sub)
		}
	}
	check(cli.Commands())
}

var pageReference = regexp.MustCompile(`\bdocs/[\w/-]+\.md(#[\w-]+)?`)

// Messages, comments, scripts and examples name a page by its path from the root.
func TestSourcesNamePagesThatExist(t *testing.T) {
	paths := []string{"Makefile"}
	for _, f := range loadTree(t) {
		if f.pkg != "test/archtest" { // its tests make up pages
			paths = append(paths, f.path)
		}
	}

	for _, directory := range []string{".ci", "addons/console/web", "examples", "packaging", "systemd", "test/vm"} {
		err := fs.WalkDir(os.DirFS(root), directory, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				paths = append(paths, path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, path := range paths {
		text := readText(t, path)
		if !strings.Contains(text, "docs/") {
			continue
		}

		for _, link := range pageReference.FindAllString(text, -1) {
			if problem := checkLink(manual{}, link); problem != "" {
				t.Errorf("%s names %s: %s", path, link, problem)
			}
		}
	}
}
