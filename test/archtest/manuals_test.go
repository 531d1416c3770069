package archtest

import (
	"fmt"
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli"
	"colloid.net/internal/testenv"
)

// manual is a parsed Markdown document.
type manual struct {
	path   string // relative to the root
	text   string
	blocks []string // fenced or indented code blocks
	spans  []string // inline code, including in headings
}

const root = "../../"

var codeSpan = regexp.MustCompile("`([^`\n]+)`")

func loadManuals(t *testing.T) []manual {
	t.Helper()
	var paths []string
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		found, err := filepath.Glob(root + pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no documents match %s: %v", pattern, err)
		}
		paths = append(paths, found...)
	}

	var manuals []manual
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		manuals = append(manuals, parseManual(strings.TrimPrefix(path, root), string(text)))
	}

	return manuals
}

func parseManual(path, text string) manual {
	m := manual{path: path, text: text}
	var block, prose []string
	fenced, plain := false, false

	end := func() {
		if len(block) > 0 {
			m.blocks = append(m.blocks, strings.Join(block, "\n"))
		}
		block = nil
	}

	for line := range strings.SplitSeq(text, "\n") {
		fence := strings.HasPrefix(line, "```")
		switch {
		case fence:
			fenced, plain = !fenced, line == "```text"
			end()
		case plain: // diagrams and help text contain no commands
		case fenced:
			block = append(block, line)
		case strings.HasPrefix(line, "    "):
			block = append(block, line[4:])
		default:
			if line != "" {
				end()
			}
			prose = append(prose, line)
		}
	}

	end()
	for _, match := range codeSpan.FindAllStringSubmatch(strings.Join(prose, "\n"), -1) {
		m.spans = append(m.spans, match[1])
	}

	return m
}

// shellLines splits a code block into commands, joining lines that end in a backslash.
func shellLines(block string) (lines []string) {
	for line := range strings.SplitSeq(strings.ReplaceAll(block, "\\\n", " "), "\n") {
		line, _, _ = strings.Cut(strings.TrimSpace(line), " #")
		for _, part := range regexp.MustCompile(`\|\||&&|[|;]`).Split(line, -1) {
			part = strings.TrimPrefix(strings.TrimSpace(part), "$ ")
			lines = append(lines, strings.TrimPrefix(part, "sudo "))
		}
	}
	return lines
}

func TestManualsShowCommandsThatParse(t *testing.T) {
	testenv.Full(t)
	checked := 0
	for _, m := range loadManuals(t) {
		for _, block := range m.blocks {
			for _, line := range shellLines(block) {
				if words := strings.Fields(line); len(words) > 0 && words[0] == "colloid" {
					checked++
					if err := cli.CheckArguments(arguments(words[1:])); err != nil {
						t.Errorf("%s shows %q: %v", m.path, line, err)
					}
				}
			}
		}

		for span := range strings.SplitSeq(strings.Join(m.spans, " | "), " | ") {
			if words := strings.Fields(span); len(words) > 1 && words[0] == "colloid" {
				checked++
				if err := checkSynopsis(words[1:]); err != nil {
					t.Errorf("%s shows `%s`: %v", m.path, span, err)
				}
			}
		}
	}

	if checked < 30 {
		t.Errorf("only %d commands found", checked)
	}
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(root + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestIndexLinksEveryManual(t *testing.T) {
	index := readText(t, "docs/README.md")
	for _, m := range loadManuals(t) {
		if path, ok := strings.CutPrefix(m.path, "docs/"); ok && path != "README.md" && !strings.Contains(index, "("+path+")") {
			t.Errorf("docs/README.md does not link to %s", path)
		}
	}
}

// The source map lists the top-level directories, and package comments describe everything below them.
func TestEveryPackageIsDescribed(t *testing.T) {
	sourceMap := readText(t, "docs/design/architecture.md")
	commented := map[string]bool{}
	for _, f := range loadTree(t) {
		commented[f.pkg] = commented[f.pkg] || f.syntax.Doc != nil
	}

	for pkg, ok := range commented {
		if !ok {
			t.Errorf("%s has no package comment", pkg)
		}
		if top, _, _ := strings.Cut(pkg, "/"); !strings.Contains(sourceMap, "`"+top+"/`") {
			t.Errorf("the source map in docs/design/architecture.md lacks %s/", top)
		}
	}
}

// arguments drops the first shell redirection and everything after it.
func arguments(words []string) []string {
	for i, word := range words {
		if strings.HasPrefix(word, ">") || strings.HasPrefix(word, "2>") || word == "&" {
			return words[:i]
		}
	}
	return words
}

// checkSynopsis checks the command and the flags of a text with placeholders, such as "get KEY [-o json]".
func checkSynopsis(words []string) error {
	if strings.HasPrefix(words[0], "-") || strings.HasPrefix(words[0], "[") {
		words = slices.Insert(slices.Clone(words), 0, "")
	}

	name, _, _ := strings.Cut(words[0], "|")
	usage, known := cli.Usage(name)
	if !known {
		return fmt.Errorf("no command %q", name)
	}

	if len(words) > 1 {
		if below, is := cli.Usage(name + " " + words[1]); is && name != "" {
			usage = below
		}
	}

	for _, word := range words[1:] {
		flag := strings.TrimRight(strings.TrimLeft(word, "["), "].,")
		flag, _, _ = strings.Cut(flag, "=")
		if strings.HasPrefix(flag, "-") && flag != "-" && !strings.Contains(usage, flag) {
			return fmt.Errorf("no flag %s", flag)
		}
	}

	return nil
}

var makeTarget = regexp.MustCompile(`^make ([a-z][a-z0-9-]*)`)

func TestManualsNameTargetsThatExist(t *testing.T) {
	makefile, err := os.ReadFile(root + "Makefile")
	if err != nil {
		t.Fatal(err)
	}

	benchmarks, err := os.ReadFile(root + "test/bench/run")
	if err != nil {
		t.Fatal(err)
	}
	makefile = append(makefile, regexp.MustCompile(`(?m)^(\w+)\)`).ReplaceAll(benchmarks, []byte("bench-$1:"))...)

	for _, m := range loadManuals(t) {
		for _, code := range append(m.blocks, m.spans...) {
			for _, line := range shellLines(code) {
				match := makeTarget.FindStringSubmatch(line)
				if match != nil && !strings.Contains(string(makefile), "\n"+match[1]+":") {
					t.Errorf("%s shows `make %s`, which the Makefile does not have", m.path, match[1])
				}
			}
		}
	}
}

var (
	treePath    = regexp.MustCompile(`^(\.ci|addons|bpfd|cli|cmd|docs|examples|gwd|internal|ipc|meshd|packaging|runnerd|test|volumed)(/[\w.*/-]*)?$`)
	goFile      = regexp.MustCompile(`^[\w/-]+\.(go|proto|md|colloid)$`)
	markedLink  = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor = regexp.MustCompile(`[^\p{L}\p{N}_-]`)
)

// notPaths are names in the documentation that only look like source paths.
var notPaths = []string{"runnerd.policy"}

func TestManualsNamePathsThatExist(t *testing.T) {
	testenv.Full(t)
	for _, m := range loadManuals(t) {
		var paths []string
		for _, span := range m.spans {
			if treePath.MatchString(span) && strings.Contains(span, "/") || goFile.MatchString(span) && strings.Contains(span, "/") {
				paths = append(paths, span)
			}
		}

		for _, path := range paths {
			found, err := filepath.Glob(root + path)
			if (err != nil || len(found) == 0) && !slices.Contains(notPaths, path) {
				t.Errorf("%s names %s, which does not exist", m.path, path)
			}
		}

		for _, match := range markedLink.FindAllStringSubmatch(m.text, -1) {
			if problem := checkLink(m, match[1]); problem != "" {
				t.Errorf("%s links to %s: %s", m.path, match[1], problem)
			}
		}
	}
}

func checkLink(m manual, link string) string {
	if strings.Contains(link, "://") {
		return ""
	}

	path, anchor, _ := strings.Cut(link, "#")
	text := m.text
	if path != "" {
		target := filepath.Join(root, filepath.Dir(m.path), path)
		info, err := os.Stat(target)
		if err != nil {
			return "there is no such file"
		}
		if anchor == "" || info.IsDir() {
			return ""
		}

		raw, err := os.ReadFile(target)
		if err != nil {
			return err.Error()
		}

		text = string(raw)
	}

	for _, match := range heading.FindAllStringSubmatch(text, -1) {
		if anchorOf(match[1]) == anchor {
			return ""
		}
	}

	return "there is no such heading"
}

// anchorOf returns a heading's GitHub-style anchor.
func anchorOf(heading string) string {
	heading = strings.ReplaceAll(strings.ToLower(heading), " ", "-")
	return notInAnchor.ReplaceAllString(heading, "")
}

var (
	invariantID = regexp.MustCompile(`\b[A-Z]+-[0-9]{1,3}\b`)
	coversLine  = regexp.MustCompile(`(?m)^// Covers: .*`)
	testName    = regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z][A-Za-z0-9_]*\b`)
)

// test/invariants checks the numbered requirements against its own list.
func TestCitedInvariantsAreDocumented(t *testing.T) {
	testenv.Full(t)
	invariants := readText(t, "docs/design/invariants.md")
	for _, f := range loadTree(t) {
		cited := strings.Join(coversLine.FindAllString(readText(t, f.path), -1), " ")
		for _, id := range invariantID.FindAllString(cited, -1) {
			if !strings.Contains(invariants, "\n| "+id+" |") {
				t.Errorf("%s cites %s, which docs/design/invariants.md does not list", f.path, id)
			}
		}
	}
}

func TestManualsCiteExistingTests(t *testing.T) {
	functions := map[string]bool{}
	for _, f := range loadTree(t) {
		for _, declaration := range f.syntax.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				functions[function.Name.Name] = true
			}
		}
	}

	for _, m := range loadManuals(t) {
		for _, name := range testName.FindAllString(m.text, -1) {
			if !functions[name] {
				t.Errorf("%s names the test %s, which does not exist", m.path, name)
			}
		}
	}
}

func TestEveryPromiseOfTheThreatModelNamesATest(t *testing.T) {
	promise := regexp.MustCompile(`(?i)\b(cannot|never)\b`)
	for _, item := range regexp.MustCompile(`\n\n|\n\* `).Split(readText(t, "docs/design/threat-model.md"), -1) {
		introducesList := strings.HasSuffix(item, ":")
		if promise.MatchString(item) && !introducesList && !testName.MatchString(item) {
			t.Errorf("name the test that keeps this promise, or correct it: %s", item)
		}
	}
}

func TestManualChecksRejectErrors(t *testing.T) {
	m := parseManual("docs/x.md", "# A b\n\ntext `colloid get KEY`\n\n    $ colloid get a \\\n      -o json | sort # why\n\n```\nsudo colloid cluster lock > f\n```\n")
	if want := []string{"colloid get a    -o json", "sort", "colloid cluster lock > f"}; !slices.Equal(
		append(shellLines(m.blocks[0]), shellLines(m.blocks[1])...), want) {
		t.Errorf("commands %q", append(shellLines(m.blocks[0]), shellLines(m.blocks[1])...))
	}

	for line, good := range map[string]bool{"get a -o json": true, "get": false, "get a -o xml": false, "fly a": false,
		"get a --what": false, "version a": false, "": true, "cluster lock": true, "cluster lock a": false, "connect a --merge": true,
		"completion bash": true, "help exit-codes": true} {
		if err := cli.CheckArguments(strings.Fields(line)); (err == nil) != good {
			t.Errorf("colloid %s: %v, want good=%v", line, err, good)
		}
	}

	for line, good := range map[string]bool{"get KEY [-o json]": true, "get KEY [-x]": false, "fly KEY": false,
		"completion bash|zsh": true, "apply -f FILE [--set NAME=VALUE]": true, "--bind ADDR": true, "--bend ADDR": false} {
		if err := checkSynopsis(strings.Fields(line)); (err == nil) != good {
			t.Errorf("synopsis %s: %v, want good=%v", line, err, good)
		}
	}

	for link, good := range map[string]bool{"#a-b": true, "#b": false, "../README.md": true, "none.md": false} {
		if problem := checkLink(m, link); (problem == "") != good {
			t.Errorf("link %s: %q", link, problem)
		}
	}
}
