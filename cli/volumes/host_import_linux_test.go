package volumes

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/testenv"
)

func TestImportOfASensitivePathNeedsConfirmation(t *testing.T) {
	directory := t.TempDir()
	os.Mkdir(directory+"/.ssh", 0o700)
	os.Symlink(".ssh", directory+"/config")
	isRoot := os.Geteuid() == 0

	for name, mayBeAllowed := range map[string]bool{directory + "/.ssh": true, directory + "/config": isRoot, "/etc": false, "/var": false} {
		f := Fill{Directory: name}
		if _, err := f.typeHere(); err == nil {
			t.Errorf("%s is imported without a question", name)
		}

		f.Import.Allowed = []string{name}
		if found, err := f.typeHere(); (found == plan.SourceDirectory) != mayBeAllowed {
			t.Errorf("%s with --allow-path: %v, %v", name, found, err)
		}
	}
}

func TestImportFollowsNoLinkOfAContainer(t *testing.T) {
	blog, other := t.TempDir(), t.TempDir()
	os.Mkdir(other+"/2026", 0o700)
	os.Symlink(other, blog+"/uploads")
	os.Lchown(blog+"/uploads", 65534, 65534) // fails unless it is root's

	for _, name := range []string{blog + "/uploads", blog + "/uploads/2026"} {
		f := Fill{Directory: name, Import: Import{Allowed: []string{name}}}
		if _, err := f.typeHere(); err == nil {
			t.Errorf("%s is imported", name)
		}
	}
}

func TestImportKnowsEveryNameOfTheState(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)
	srv, state := t.TempDir(), t.TempDir()
	os.Mkdir(srv+"/lib", 0o700)
	if err := unix.Mount(srv+"/lib", state, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(state, unix.MNT_DETACH)

	if _, err := filetree.OpenHostData(srv, state, true); err == nil {
		t.Error("the state is imported")
	}
}

// A container keeps exchanging a file or a directory, at or below the path that is read.
func TestASwappedLinkLeadsNoReaderOut(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	blog, outside := t.TempDir(), t.TempDir()
	os.MkdirAll(blog+"/data/uploads", 0o700)
	os.WriteFile(blog+"/data/uploads/file", make([]byte, 100), 0o600) // a file of a key's size is read twice
	os.Mkdir(outside+"/uploads", 0o700)
	for _, name := range []string{"/file", "/uploads/file"} {
		os.WriteFile(outside+name, []byte("hunter2"), 0o600)
	}

	random := rand.New(rand.NewPCG(3, 3))
	project := (&filetree.Project{Root: blog}).WithoutConsent()
	paths := []string{blog + "/data", blog + "/data/uploads", blog + "/data/uploads/file"}
	for _, decoy := range testenv.Decoys(t, blog+"/decoys", outside, outside+"/file") {
		for range 3 * testenv.Seeds(20) {
			var sent bytes.Buffer
			path := paths[random.IntN(len(paths))]
			testenv.Exchange(t, random, paths[random.IntN(len(paths))], decoy, func() { readInEveryWay(t, project, path, &sent) })
			if bytes.Contains(sent.Bytes(), []byte("hunter2")) {
				t.Fatalf("reading %s has followed %s", path, decoy)
			}
		}
	}
}

func readInEveryWay(t *testing.T, project *filetree.Project, path string, sent *bytes.Buffer) {
	if data, err := filetree.OpenHostData(path, "", true); err == nil {
		changes, _ := changesOf(t, data)
		sent.WriteString(changes)
	}
	if tree, err := scanTree(project, path); err == nil && tree.data != nil {
		changes, _ := changesOf(t, tree.data)
		sent.WriteString(changes)
	}

	content, _ := project.ReadFile(path)
	sent.Write(content)
	files, _ := project.ReadDirectory(path, "/mounted", nil)
	for _, file := range files {
		sent.Write(file.Content)
	}

	if file, err := project.OpenNamed(path); err == nil {
		io.CopyN(sent, file, 100)
		file.Close()
	}
}

func TestDataIsReadWhereItWasAdmitted(t *testing.T) {
	uploads, outside := t.TempDir(), t.TempDir()
	os.WriteFile(outside+"/caf\xe9", []byte("hunter2"), 0o600)
	tree := mustScan(t, uploads, map[string]string{"caf\xe9": "picture"})
	os.Rename(uploads, uploads+".old")
	os.Symlink(outside, uploads)

	if changes, err := changesOf(t, tree.data); err != nil || !strings.Contains(changes, "picture") {
		t.Errorf("the changes lack the admitted file: %v", err)
	}
}
