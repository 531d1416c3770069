package compose

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
)

const rootsOwn = "only-root-may-read-this"

func writeFiles(t *testing.T, directory string, files map[string]string) {
	t.Helper()
	for name, content := range files {
		path := filepath.Join(directory, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestExchangedFilesMisleadNoLoad(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers, testenv.Mounts)
	inputs := func(value string) map[string]string {
		return map[string]string{
			"in/variables": "A=" + value, "in/labels": "a=" + value, "in/.env": "B=" + value,
			"in/base.yaml": "services: {base: {image: a, command: " + value + "}}",
			"in/part.yaml": "services: {part: {image: a, command: [" + value + ", $B]}}",
		}
	}

	directory, vault := t.TempDir(), t.TempDir()
	writeFiles(t, vault, inputs(rootsOwn))
	writeFiles(t, directory, inputs("own"))
	writeFiles(t, directory, map[string]string{"compose.yaml": "name: shop\ninclude: [in/part.yaml]\n" +
		"services: {web: {env_file: in/variables, label_file: in/labels, extends: {file: in/base.yaml, service: base}}}"})

	var shown string
	load := func() {
		p, err := Open(Options{Files: []string{directory + "/compose.yaml"}})
		shown = fmt.Sprint(err)
		if err == nil {
			text, _ := p.Render("yaml", nil)
			shown = string(text)
		}
	}
	if load(); strings.Count(shown, " own\n") != 5 {
		t.Fatalf("the project lacks one of its inputs:\n%s", shown)
	}

	random := rand.New(rand.NewPCG(4, 4))
	for _, name := range []string{"in", "in/variables", "in/labels", "in/.env", "in/base.yaml", "in/part.yaml"} {
		for _, decoy := range testenv.Decoys(t, filepath.Join(directory, "decoys-"+filepath.Base(name)), filepath.Join(vault, name)) {
			for range 4 * testenv.Seeds(8) {
				testenv.Exchange(t, random, filepath.Join(directory, name), decoy, load)
				if strings.Contains(shown, rootsOwn) {
					t.Fatalf("exchanging %s and %s has let the project read root's file", name, decoy)
				}
			}
		}
	}
}

// The paths of an include are relative to the project of the including file, and not to the working directory.
func TestNestedIncludeReadsOnlyAdmittedFiles(t *testing.T) {
	for keys, want := range map[string]string{
		"env_file: inner/.env": "", "project_directory: inner": "",
		"env_file: ../../.env": "outside the project", "project_directory: ../..": "outside the project",
	} {
		top := t.TempDir()
		writeFiles(t, top, map[string]string{
			".env": "TAG=" + rootsOwn, "shop/part/inner/.env": "TAG=1", "shop/compose.yaml": "include: [part/part.yaml]",
			"shop/part/part.yaml": "include: [{path: web.yaml, " + keys + "}]", "shop/part/web.yaml": "services: {web: {image: 'web:$TAG'}}",
		})

		p, err := Open(Options{Files: []string{top + "/shop/compose.yaml"}})
		if err == nil && (want != "" || p.Model().Services["web"].Image != "web:1") {
			t.Errorf("%s: the image is %s", keys, p.Model().Services["web"].Image)
		}
		if err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v", keys, err)
		}
	}
}

func TestFilesOfVariablesMeanWhatTheyDoInCompose(t *testing.T) {
	p, err := openIn(t, map[string]string{
		"compose.yaml": webService + "    environment: {OWN: own, BOTH: own, PASSED: null, LATE: null}\n    labels: {both: own}\n" +
			"    env_file: [a, {path: none, required: false}, b, {path: raw, format: raw}]\n    label_file: [c, d]",
		".env": "PROJECT=project\nPASSED=project", "a": "A=1\nB=1\nBOTH=a\nPROJECT=a\nLATE=a", "b": "B=2\nC=$A$B$BOTH$PROJECT$OWN",
		"raw": `RAW="$A"`, "c": "a=1\nb=1\nboth=c", "d": "b=2\nc=$a$b$both${PROJECT:-}",
	})
	if err != nil {
		t.Fatal(err)
	}

	theirs, err := Open(Options{Files: p.Files, Name: "shop", NamesOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	model, err := theirs.Model().WithServicesEnvironmentResolved(false)
	if err == nil {
		model, err = model.WithServicesLabelsResolved(false)
	}
	if err != nil {
		t.Fatal(err)
	}

	got, want := p.Model().Services["web"], model.Services["web"]
	if a, b := fmt.Sprint(got.Environment.ToMapping(), len(got.Environment), got.Labels),
		fmt.Sprint(want.Environment.ToMapping(), len(want.Environment), want.Labels); a != b {
		t.Errorf("got  %s\nwant %s", a, b)
	}
}

// The builder here follows every link that it can.
func TestExchangedFilesMisleadNoBuilder(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers, testenv.Mounts)
	names := []string{"app/Dockerfile", "app/Dockerfile.dockerignore", "app/src/main", "app/.git/config", "token", "key", "ignored"}
	directory, vault := t.TempDir(), t.TempDir()
	for _, name := range names {
		writeFiles(t, directory, map[string]string{name: "own\n"})
		writeFiles(t, vault, map[string]string{name: rootsOwn + "\ntoken = a\n"})
	}
	writeFiles(t, directory, map[string]string{
		"compose.yaml": "name: shop\nsecrets: {a: {file: token}}\nservices: {web: {build: {context: app, secrets: [a], ssh: [id=key]}}}",
	})
	if err := os.Symlink("../ignored", directory+"/app/.dockerignore"); err != nil {
		t.Fatal(err)
	}

	p, err := Open(Options{Files: []string{directory + "/compose.yaml"}, Build: true, Sources: (&filetree.Project{Root: directory}).WithoutConsent()})
	if err != nil {
		t.Fatal(err)
	}
	all, err := p.Builds("linux/amd64")
	if err != nil {
		t.Fatal(err)
	}

	const builder = `for a; do a=/${a#*/}; for f in $a $a.dockerignore $a/.dockerignore $a/src/main $a/.git/config; do
		[ ! -f $f ] || head -c 99 $f; done; done`
	var seen []byte
	build := func() {
		inputs, err := p.OpenBuild(all[0])
		if err != nil {
			return
		}
		defer inputs.Close()

		_ = inputs.Show(false, func(arguments []string) error {
			seen, _ = exec.Command("sh", append([]string{"-c", builder, "sh"}, arguments...)...).Output()
			return nil
		})
	}
	if build(); string(seen) != strings.Repeat("own\n", len(names)) {
		t.Fatalf("the builder sees %q", seen)
	}

	random := rand.New(rand.NewPCG(5, 5))
	for i, name := range append(names, "app", "app/src", "app/.git") {
		decoys := testenv.Decoys(t, fmt.Sprint(directory, "/decoys", i), filepath.Join(vault, name))
		for range 12 * testenv.Seeds(8) {
			testenv.Exchange(t, random, filepath.Join(directory, name), decoys[len(decoys)-1], build)
			if strings.Contains(string(seen), rootsOwn) {
				t.Fatalf("exchanging %s with a link has let the builder read root's file", name)
			}
		}
	}
}

func TestShownContextHasItsDockerfileAndItsLinks(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)
	directory := t.TempDir()
	writeFiles(t, directory, map[string]string{"compose.yaml": "name: shop\nservices: {web: {build: .}}", "Dockerfile": "", ".gitignore": ""})
	if err := os.Symlink(".gitignore", directory+"/.dockerignore"); err != nil {
		t.Fatal(err)
	}

	p, err := Open(Options{Files: []string{directory + "/compose.yaml"}, Build: true})
	if err != nil {
		t.Fatal(err)
	}
	all, err := p.Builds("linux/amd64")
	if err != nil {
		t.Fatal(err)
	}
	inputs, err := p.OpenBuild(all[0])
	if err != nil {
		t.Fatal(err)
	}
	defer inputs.Close()

	err = inputs.Show(true, func(arguments []string) error {
		context := arguments[len(arguments)-1]
		if !slices.Contains(arguments, "--file="+context+"/Dockerfile") {
			t.Errorf("the Dockerfile is outside the context: %q", arguments)
		}

		_, err := os.Readlink(context + "/.dockerignore")
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
