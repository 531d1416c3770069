package compose

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// openIn opens the file compose.yaml among some files.
func openIn(t *testing.T, files map[string]string) (*Project, error) {
	t.Helper()
	directory := t.TempDir()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Open(Options{Files: []string{filepath.Join(directory, "compose.yaml")}, Name: "shop"})
}

// repeat formats a text with each number from 1 to n, and its predecessor.
func repeat(n int, format string) string {
	var text strings.Builder
	for i := 1; i <= n; i++ {
		fmt.Fprintf(&text, format+"%.0[3]s", i, i-1, "")
	}
	return text.String()
}

const webService = "services:\n  web:\n    image: nginx\n"

func TestInputPastALimitIsRefused(t *testing.T) {
	doubling := "V0=x\n" + repeat(40, "V%d=${V%[2]d}${V%[2]d}\n")
	large := strings.Repeat("x", 1<<20-10)
	diamonds := map[string]string{"compose.yaml": "include: [0.yaml]", "20.yaml": webService}
	for i := range 20 {
		diamonds[fmt.Sprint(i, ".yaml")] = fmt.Sprintf("include: [%d.yaml, %[1]d.yaml]", i+1)
	}

	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  string
	}{
		".env":             {files{"compose.yaml": webService, ".env": doubling}, "more than 32 MiB"},
		"env_file":         {files{"compose.yaml": webService + "    env_file: a", "a": doubling}, "more than 32 MiB"},
		"label_file":       {files{"compose.yaml": webService + "    label_file: a", "a": doubling}, "more than 32 MiB"},
		"included .env":    {files{"compose.yaml": "include: [{path: b, env_file: a}]", "b": webService, "a": doubling}, "more than 32 MiB"},
		"a variable":       {files{"compose.yaml": webService + "x-a:\n" + repeat(999, "  - $A\n"), ".env": "A=" + large}, "more than 32 MiB"},
		"aliases":          {files{"compose.yaml": webService + "x-0: &a0 [x]\n" + repeat(40, "x-%d: &a%[1]d [*a%[2]d, *a%[2]d]\n")}, "more than 100000 values"},
		"defaults":         {files{"compose.yaml": webService + "x-a: " + strings.Repeat("${A:-x}", 100_000)}, "more than 1000 variables"},
		"keys":             {files{"compose.yaml": webService + "x-a:\n" + repeat(entriesMax+1, "  k%d: v\n")}, "more than 10000 entries"},
		"nesting":          {files{"compose.yaml": webService + "x-a: " + strings.Repeat("[", 999) + strings.Repeat("]", 999)}, "levels"},
		"documents":        {files{"compose.yaml": webService + strings.Repeat("---\nx-a: b\n", 999)}, "more than 100 YAML documents"},
		"services":         {files{"compose.yaml": webService + repeat(servicesMax, "  s%d: {image: a}\n")}, "more than 1000 services"},
		"ports":            {files{"compose.yaml": webService + "    ports: ['1-65535:1-65535/udp']"}, "more than 20000 ports"},
		"a large file":     {files{"compose.yaml": webService + strings.Repeat("# a\n", 1<<20)}, "larger than 4 MiB"},
		"a large base":     {files{"compose.yaml": "include: [b]", "b": webService + strings.Repeat("# a\n", 1<<20)}, "larger than 4 MiB"},
		"a large .env":     {files{"compose.yaml": webService, ".env": strings.Repeat("A=b\n", 1<<19)}, "larger than 1 MiB"},
		"includes":         {diamonds, "more than 1000 times"},
		"UTF-16":           {files{"compose.yaml": webService, ".env": "\xff\xfeA\x00=\x00b\x00"}, "Save it as UTF-8"},
		"a no-break space": {files{"compose.yaml": "name:\u00a0shop\n" + webService}, "Line 1 has a no-break space"},
		"a cycle":          {files{"compose.yaml": webService + "    depends_on: [db]\n  db: {image: db, links: [web]}"}, "db -> web -> db"},
		"no dependency":    {files{"compose.yaml": webService + "    depends_on: [db]"}, `undefined service "db"`},
		"a profile":        {files{"compose.yaml": webService + "    depends_on: [db]\n  db: {image: db, profiles: [a]}"}, `undefined service "db"`},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := openIn(t, c.files); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %.300v, want %q", err, c.want)
			}
		})
	}
}

// Unlike 40 lines, these would fit into memory without the limit.
func TestVariablesDoubleOnlyUpToTheLimit(t *testing.T) {
	doubling := "V0=x\n" + repeat(25, "V%d=${V%[2]d}${V%[2]d}\n")
	if _, err := openIn(t, map[string]string{"compose.yaml": webService, ".env": doubling}); err == nil || !strings.Contains(err.Error(), "32 MiB") {
		t.Errorf("got %.300v", err)
	}
}

// A search of every path would never end.
func TestServicesMayDependOnAllEarlierOnes(t *testing.T) {
	text := "services:\n  s0: {image: nginx, volumes: [/data]}\n"
	for i := 1; i < 50; i++ {
		text += fmt.Sprintf("  s%d: {image: nginx, depends_on: [%s], volumes_from: [%[2]s]}\n", i, repeat(i, "s%[2]d,"))
	}

	p, err := openIn(t, map[string]string{"compose.yaml": text})
	if err != nil {
		t.Fatal(err)
	}

	blocks, _, err := p.Convert(nil)
	if err != nil || len(blocks[49].Spec.DependsOn) != 49 {
		t.Fatalf("got %d blocks and %v", len(blocks), err)
	}
}

func TestScalarsThatYAMLWouldAlterAreFound(t *testing.T) {
	check := func(text string) (err error) {
		p, err := openIn(t, map[string]string{"compose.yaml": text, "base.yaml": webService + "    environment: {A: 1.10}"})
		if err != nil {
			t.Fatal(err)
		}
		for _, scalar := range p.AlteredScalars() {
			err = errors.New(scalar.Problem)
		}
		return err
	}

	for _, value := range []string{"2024-03-05", "2024-03-05T10:00:00Z", "1.10", "022", "0x1F", "1e3", "1_000", "+49", "123456789012345678901234"} {
		if err := check(webService + "    environment:\n      A: " + value); err == nil || !strings.Contains(err.Error(), `:5: A: `) {
			t.Errorf("%s: got %v", value, err)
		}
	}
	for _, value := range []string{`"2024-03-05"`, "'022'", "!!str 1.10", "1.5", "1000", "-1", "no", "22:22", "true", "1.2.3"} {
		if err := check(webService + "    mem_limit: 1_000_000_000\n    environment:\n      A: " + value); err != nil {
			t.Errorf("%s: got %v", value, err)
		}
	}

	for _, text := range []string{
		"x-a: &a {A: 1.10}\n" + webService + "    environment: {<<: *a}",
		"x-a: &a 1.10\n" + webService + "    environment: {A: *a}",
		webService + "    extends: {file: base.yaml, service: web}",
		webService + "    build: {args: {A: 1.10}}",
	} {
		if err := check(text); err == nil || !strings.Contains(err.Error(), "A: without quotes") {
			t.Errorf("%s: got %v", text, err)
		}
	}
}

func TestComposeFilesAreRecognizedAsWindowsSavesThem(t *testing.T) {
	if !IsText([]byte("\ufeffservices:\r\n")) || !IsText([]byte("\ufeff{\r\n\"services\"")) || !IsFile("COMPOSE.YML") {
		t.Error("a Compose file is taken for a native one")
	}
}
